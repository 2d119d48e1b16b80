"""Namespaces in which the whole test runs.

They have no route out, the machine's files are read-only, and all new files are in memory. When their first process
ends, the kernel ends all others, and drops the mounts and the network. So there is nothing to clean up.
"""

import os
import subprocess
import sys
from pathlib import Path

import programs
from basics import CONTROL, MACHINE_NETWORK, TOOLS, WORK, run

UNSHARE = ["unshare", "--net", "--mount", "--pid", "--uts", "--ipc", "--fork", "--mount-proc", "--kill-child"]


def is_inside() -> bool:
    return os.getpid() == 1 and "SPILLGATE_TEST_IPV6" in os.environ


def enter(program: Path, ipv6: bool) -> int:
    """Runs this command again in a new sandbox, which ends when this process does. Returns its exit code."""
    variables = {
        **programs.search_paths(),
        "HOME": str(WORK),
        "TMPDIR": str(WORK),
        "KUBECONFIG": str(WORK / "kubeconfig"),
        "SPILLGATE": str(program),
        "SPILLGATE_TEST_IPV6": str(int(ipv6)),
    }
    command = ["setpriv", "--pdeathsig", "KILL", *UNSHARE, sys.executable, "-B", *sys.argv]
    return subprocess.run(command, env=variables, check=False).returncode


def furnish() -> None:
    """Sets up the mounts and the network, from inside."""
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    TOOLS.mkdir(parents=True)
    run("mount", "--bind", "-o", "ro", programs.KEPT, TOOLS)
    (WORK / "resolv.conf").write_text(f"nameserver {CONTROL}\n")
    resolver = Path("/etc/resolv.conf").resolve()
    if resolver.is_relative_to("/run"):
        resolver.parent.mkdir(parents=True, exist_ok=True)
        resolver.touch()
    run("mount", "--bind", WORK / "resolv.conf", resolver)
    for path in ["/", *run("findmnt", "-n", "-l", "-o", "TARGET", "-t", "cgroup,cgroup2").split()]:
        run("mount", "-o", "remount,bind,ro", path)
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "lan", "address", "02:00:00:00:00:ff", "up", "type", "bridge", "mcast_snooping", 0)
    at_once = ["nodad"] if MACHINE_NETWORK.version == 6 else []
    run("ip", "address", "add", f"{CONTROL}/{MACHINE_NETWORK.prefixlen}", "dev", "lan", *at_once)
