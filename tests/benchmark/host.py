"""Starts and ends processes on this machine, and measures what they use."""

import itertools
import os
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self

CORES = sorted(os.sched_getaffinity(0))
SERVER_CORE, LOAD_CORE = CORES[0], CORES[:2][-1]
# below the ports that the system gives to connections, so that a server can restart on its port
PORTS = itertools.count(20_000 + os.getpid() % 5_000)


class MeasurementError(Exception):
    """A part of the benchmark can't be measured."""


@dataclass(frozen=True)
class Setup:
    """The programs of a run, and its size."""

    programs: dict[str, Path]
    # where plots go
    images: Path
    rounds: int
    seconds: float
    customers: int
    nodes: list[int]
    active_keys: list[int]


def machine() -> str:
    """The machine that the figures come from, in one line."""
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    model = next((line.split(":")[1].strip() for line in lines if line.startswith("model name")), "unknown type")
    return f"{len(CORES)} cores of {model}, Linux {os.uname().release.split('-')[0]}"


def free_port() -> int:
    """A port that is free for TCP and UDP. Never returns the same port twice."""
    while True:
        port = next(PORTS)
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
            except OSError:
                continue
        return port


def accepts(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def pinned(command: Sequence[object], core: int | None) -> list[str]:
    return [*(["taskset", "-c", str(core)] if core is not None else []), *map(str, command)]


def run(command: Sequence[object], core: int | None = LOAD_CORE) -> str:
    """Runs a program to its end, by default on the core for load. Returns its output."""
    done = subprocess.run(pinned(command, core), capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise MeasurementError(f"{command[0]} failed: {done.stdout[-500:]}{done.stderr[-500:]}")
    return done.stdout


class Server:
    """A process, by default on the core for servers. It ends with its `with` block."""

    def __init__(self, command: Sequence[object], core: int | None = SERVER_CORE) -> None:
        self.command = pinned(command, core)
        self.log = tempfile.TemporaryFile()  # noqa: SIM115 (closed by __exit__)
        self.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        # NGINX ends its workers only if it gets the time for that
        self.stop()
        self.log.close()

    def start(self) -> None:
        self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=self.log, stderr=self.log)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        self.process.send_signal(how)
        try:
            self.process.wait(30)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()

    def is_running(self) -> bool:
        return self.process.poll() is None

    def wait_until(self, is_ready: Callable[[], bool]) -> None:
        deadline = time.monotonic() + 120
        while not is_ready():
            if not self.is_running() or time.monotonic() > deadline:
                self.log.seek(0)
                said = self.log.read()[-1000:].decode(errors="replace")
                raise MeasurementError(f"not ready: {' '.join(self.command)}\n{said}")
            time.sleep(0.05)

    def wait_for_port(self, port: int) -> None:
        self.wait_until(lambda: accepts(port))

    def cpu(self) -> float:
        """The CPU time that all its threads have used, in seconds."""
        # the number that clock_getcpuclockid(3) returns on Linux; Python lacks that function
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def megabytes(self, field: str = "VmRSS") -> float:
        """Its resident memory. With "VmHWM", the most that it ever had."""
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(field)) * 1024 / 1e6
