"""Machines that are network namespaces, and the nodes on them."""

import itertools
import json
import os
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

PROGRAM = os.environ["SPILLGATE"]
LAST_RELEASE = os.environ["SPILLGATE_OLD"]
TOKENS = 12
NAMES = (f"n{number}" for number in itertools.count())

if os.getpid() != 1:
    raise SystemExit("These tests change the network. Start them with tests/networks/run.")


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 55
    while not condition():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.1)


def network() -> str:
    """Returns the name of a new bridge."""
    name = next(NAMES)
    shell(f"ip link add {name} up type bridge mcast_snooping 0")
    return name


class Machine:
    def __init__(self, cleanup: ExitStack) -> None:
        self.cleanup = cleanup
        self.name = next(NAMES)
        self.folder = Path(cleanup.enter_context(TemporaryDirectory()))
        self.inside = ["ip", "netns", "exec", self.name]
        shell(f"ip netns add {self.name}; ip -n {self.name} link set lo up")

    def shell(self, script: str) -> None:
        subprocess.run([*self.inside, "sh", "-ec", script], check=True, stdout=subprocess.DEVNULL)

    def connect(self, bridge: str, *addresses: str) -> None:
        link = next(NAMES)
        shell(f"ip link add {link} up master {bridge} type veth peer {link} netns {self.name}")
        self.shell(f"ip link set {link} up")
        for address in addresses:
            self.shell(f"ip address add {address} dev {link} {'nodad' if ':' in address else ''}")

    def serve(self, seeds: list[str], *, settings: str = "", hosts: str = "", program: str = PROGRAM) -> None:
        """Starts a node. `settings` are lines for [cluster], and `hosts` is the machine's /etc/hosts."""
        (self.folder / "hosts").write_text(hosts)
        (self.folder / "secret").touch(0o600)
        (self.folder / "secret").write_text("5e" * 8 + "0123456789abcdef" * 3)
        (self.folder / "node.toml").write_text(f"[cluster]\nsecret_file = 'secret'\nseeds = {seeds}\n{settings}")

        flags = f"--config node.toml --node-id {self.name} --limit api={TOKENS}/365d,accuracy=strict"
        script = f"mount --bind hosts /etc/hosts; SPILLGATE_MEMORY_ONLY=true exec {program} serve {flags} 2>log"
        process = self.cleanup.enter_context(subprocess.Popen([*self.inside, "sh", "-ec", script], cwd=self.folder))
        self.cleanup.callback(process.kill)
        until("the node listens", lambda: self.request("/healthz") or process.poll() is not None)
        assert process.poll() is None, self.log()

    def log(self) -> str:
        return (self.folder / "log").read_text()

    def output(self, *command: str) -> str:
        return subprocess.run([*self.inside, *command], capture_output=True, text=True).stdout

    def request(self, path: str, *options: str) -> str:
        """The body of the response, or nothing after an error."""
        return self.output("curl", "--fail", "--noproxy", "*", *options, f"http://127.0.0.1:8470{path}")

    def members(self) -> Any:
        return json.loads(self.request("/v1/cluster"))["members"]

    def doctor(self) -> str:
        return " ".join(self.output(PROGRAM, "doctor").split())


def assert_share_one_limit(machines: list[Machine]) -> None:
    def has_joined(machine: Machine) -> bool:
        states = [member["state"] for member in machine.members()]
        return states == ["alive"] * len(machines) and bool(machine.request("/readyz"))

    until("all nodes have joined", lambda: all(map(has_joined, machines)))

    def is_allowed(machine: Machine) -> bool:
        return '"allowed":true' in machine.request("/v1/check", "--json", '{"limit":"api","key":"k"}')

    allowed = sum(map(is_allowed, machines * TOKENS))
    assert allowed == TOKENS, f"{allowed} checks were allowed"
