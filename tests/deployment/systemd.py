"""Checks the systemd unit."""

import re
import socket
import tempfile
import urllib.parse
import urllib.request
from pathlib import Path

from basics import DEADLINE, DEPLOY, PROGRAM, hold, run, server, wait_for
from tools import tool

# of 10; systemd in Debian 12 reports 1.2
EXPOSURE_MAX = 1.5


def unit() -> None:
    """Checks the systemd unit: its syntax and exposure, the program's messages to systemd, and its system calls."""
    text = (DEPLOY / "systemd/spillgate.service").read_text()
    analyze = tool("systemd-analyze")
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        unit_file = directory / "spillgate.service"
        unit_file.write_text(text.replace("/usr/local/bin/spillgate", str(PROGRAM)))
        said = run(analyze, "verify", "--man=no", unit_file)
        hold("spillgate.service" not in said, said)
        said = run(analyze, "security", "--offline=yes", "--no-pager", unit_file)
        exposure = re.search(r"exposure level for spillgate.service: ([\d.]+)", said)
        hold(exposure and float(exposure[1]) <= EXPOSURE_MAX, said)
        forbidden = system_calls(directory) - allowed_calls(text)
        hold(not forbidden, f"SystemCallFilter forbids what the program calls: {sorted(forbidden)}")


def allowed_calls(unit_text: str) -> set[str]:
    groups: dict[str, list[str]] = {}
    for line in run("systemd-analyze", "--no-pager", "syscall-filter").splitlines():
        if line.startswith("@"):
            members = groups.setdefault(line.strip(), [])
        elif line.startswith(" ") and not line.strip().startswith("#"):
            members.append(line.strip())

    def calls(name: str) -> set[str]:
        return set().union(*map(calls, groups[name])) if name in groups else {name}

    allowed: set[str] = set()
    for denied, names in re.findall(r"^SystemCallFilter=(~?)(.*)", unit_text, re.MULTILINE):
        listed = set().union(*map(calls, names.split()))
        allowed = allowed - listed if denied else allowed | listed
    return allowed


def system_calls(directory: Path) -> set[str]:
    """The system calls of a cluster's node from start to end. Also checks that the node reports both to systemd."""
    (directory / "secret").write_text(run(PROGRAM, "secret"))
    (directory / "node.toml").write_text('cluster = { join_timeout = "1s" }')
    trace = directory / "trace"
    # a seed that never responds and belongs to no other process, and systemd's end of `Type=notify`
    with socket.socket(type=socket.SOCK_DGRAM) as silent, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(directory / "notify"))
        systemd.settimeout(DEADLINE)
        silent.bind(("127.0.0.1", 0))
        node: list[object] = [
            "serve",
            "--config",
            directory / "node.toml",
            "--http",
            "127.0.0.1:0",
            "--cluster-listen",
            "127.0.0.1:0",
            "--limit",
            "api=100/s",
        ]
        node += ["--seed", f"localhost:{silent.getsockname()[1]}", "--secret-file", directory / "secret"]
        strace = [tool("strace"), "-D", "-f", "-qq", "-o", trace, "-E", f"NOTIFY_SOCKET={directory}/notify"]
        with server(directory / "log", *strace, PROGRAM, *node, "--data-dir", directory / "data") as log:
            address = log(r'listening.* http="?([\d.:]+)')
            headers = {"content-type": "application/json"}
            check = urllib.request.Request(f"http://{address}/v1/check", b'{"limit":"api","key":"k"}', headers)
            urllib.request.urlopen(f"http://{address}/metrics", timeout=DEADLINE).close()
            hold_told(systemd, b"READY=1\n")
            urllib.request.urlopen(f"http://{address}/readyz", timeout=DEADLINE).close()
            urllib.request.urlopen(check, timeout=DEADLINE).close()
        hold_told(systemd, b"STOPPING=1\n")
    hold("stopped" in (directory / "log").read_text(), (directory / "log").read_text())
    # strace still writes after the program has ended
    wait_for("the end of the trace", lambda: " exit_group(" in trace.read_text())
    return set(re.findall(r"^\d+ +(\w+)\(", trace.read_text(), re.MULTILINE))


def hold_told(systemd: socket.socket, expected: bytes) -> None:
    try:
        told = systemd.recv(4096)
    except TimeoutError:
        told = b""
    hold(told == expected, f"systemd was to be told {expected!r}, and was told {told!r}")
