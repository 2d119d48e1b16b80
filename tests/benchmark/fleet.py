"""Real daemons on loopback, alone or as a cluster."""

import contextlib
import http.client
import json
import signal
import tempfile
import time
from pathlib import Path
from typing import Any, Self

from host import MeasurementError, Server, Setup, free_port, run


def limit(name: str, rate: str, more: str = "") -> str:
    return f'[[limit]]\nname = "{name}"\nrate = "{rate}"\n{more}\n'


QUOTA = limit("quota", "1000/365d", 'algorithm = "fixed-window"\naccuracy = "strict"')
LOGIN = limit("login", "5/15m", 'accuracy = "strict"')


class Daemon(Server):
    """A spillgate. Only one thread at a time may send it requests."""

    def __init__(
        self, setup: Setup, directory: Path, settings: str, core: int | None, on_disk: bool, name: str = ""
    ) -> None:
        self.http, self.resp = free_port(), free_port()
        name = name or f"n{self.http}"
        self.unix = directory / f"{self.http}.sock"
        self.connection = http.client.HTTPConnection("127.0.0.1", self.http, timeout=60)
        file = directory / f"{self.http}.toml"
        file.write_text(
            f'[node]\nid = "{name}"\nmax_keys = {max(1_000_000, 2 * setup.customers)}\n'
            f'[http]\nlisten = "127.0.0.1:{self.http}"\nunix = "{self.unix}"\n'
            f'[resp]\nlisten = "127.0.0.1:{self.resp}"\n{settings}'
        )
        storage = f"SPILLGATE_DATA_DIR={directory / str(self.http)}" if on_disk else "SPILLGATE_MEMORY_ONLY=true"
        super().__init__(["env", storage, setup.programs["spillgate"], "serve", "--config", file], core)

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        super().stop(how)
        self.connection.close()

    def restart(self, how: signal.Signals) -> None:
        self.stop(how)
        self.start()
        self.wait_until(self.is_ready)

    def request(self, path: str, body: object = None, method: str = "POST") -> str:
        """The body of the response to a GET, or to a request with `body`."""
        method, content = ("GET", None) if body is None else (method, json.dumps(body))
        try:
            self.connection.request(method, path, content, {"content-type": "application/json"})
            response = self.connection.getresponse()
            text = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            raise MeasurementError(f"{path} at port {self.http}: {error!r}") from error
        if response.status != 200:
            raise MeasurementError(f"{path} at port {self.http}: status {response.status}, {text}")
        return text

    def is_ready(self) -> bool:
        with contextlib.suppress(MeasurementError):
            self.request("/readyz")
            return True
        return False

    def check(self, limit: str, key: str, cost: int = 1, wait_ms: int = 0) -> bool:
        decision: Any = json.loads(
            self.request("/v1/check", {"limit": limit, "key": key, "cost": cost, "wait_ms": wait_ms})
        )
        return bool(decision["allowed"])

    def metric(self, name: str) -> float:
        """The sum of a metric over its labels."""
        samples = (line.rsplit(" ", 1) for line in self.request("/metrics").splitlines() if line.startswith(name))
        return sum(float(value) for series, value in samples if series.split("{")[0] == name)


class Fleet:
    """Daemons with the same limits. They end with the `with` block."""

    def __init__(self, setup: Setup, limits: str, on_disk: bool = False) -> None:
        self.setup, self.limits, self.on_disk = setup, limits, on_disk
        self.stack = contextlib.ExitStack()
        self.directory = Path(self.stack.enter_context(tempfile.TemporaryDirectory(prefix="spillgate-bench-")))
        self.nodes: list[Daemon] = []
        self.addresses: list[str] = []
        secret = self.directory / "secret"
        secret.touch(0o600)
        secret.write_text(run([setup.programs["spillgate"], "secret"]))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stack.close()

    def single(self, core: int | None = None) -> Daemon:
        """Starts a daemon without peers."""
        daemon = self.start(self.limits, core)
        daemon.wait_until(daemon.is_ready)
        return daemon

    def add(self, count: int = 1) -> None:
        """Starts nodes of the cluster, and waits until they are ready."""
        addresses = [f"127.0.0.1:{free_port()}" for _ in range(count)]
        self.addresses += addresses
        cluster = f'{self.limits}\n[cluster]\nseeds = {json.dumps(self.addresses[:5])}\nsecret_file = "secret"\n'
        for daemon in [self.start(f'{cluster}listen = "{address}"\n', None) for address in addresses]:
            daemon.wait_until(daemon.is_ready)

    def start(self, settings: str, core: int | None, name: str = "") -> Daemon:
        daemon = Daemon(self.setup, self.directory, settings, core, self.on_disk, name)
        self.nodes.append(self.stack.enter_context(daemon))
        return self.nodes[-1]

    def running(self) -> list[Daemon]:
        return [node for node in self.nodes if node.is_running()]

    def cpu(self) -> float:
        """The CPU time of all running nodes, in seconds."""
        return sum(node.cpu() for node in self.running())

    def idle_percent(self) -> float:
        """Lets the nodes come to rest, and returns the part of a core that each of them uses then."""
        time.sleep(8 * self.setup.seconds)
        before, begun = self.cpu(), time.monotonic()
        time.sleep(5 * self.setup.seconds)
        return 100 * (self.cpu() - before) / (time.monotonic() - begun) / len(self.running())

    def drain(self, key: str) -> int:
        """Takes all tokens that are left of a key's quota, at all nodes in turn. Returns their number."""
        nodes, tokens, turn = self.running(), 0, 0
        for cost in (100, 10, 1):
            while tokens < 5000 and nodes[turn % len(nodes)].check("quota", key, cost, wait_ms=300):
                tokens, turn = tokens + cost, turn + 1
        return tokens
