"""Paths, commands and waiting."""

import ipaddress
import os
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

ROOT = Path(__file__).resolve().parents[2]
# The next two exist only inside the sandbox.
WORK = Path("/run/work")
TOOLS = WORK / "tools"
# in seconds; far longer than anything takes on a machine that is not stuck
DEADLINE = 300

IPV6 = os.environ.get("SPILLGATE_TEST_IPV6") == "1"
MACHINE_NETWORK = ipaddress.ip_network("fd00:200::/64" if IPV6 else "10.200.0.0/24")
SERVICE_NETWORK = ipaddress.ip_network("fd00:202::/112" if IPV6 else "10.202.0.0/24")
CONTROL = str(MACHINE_NETWORK[1])

T = TypeVar("T")


class Failed(Exception):
    """A failed check. The message says what is wrong."""


def hold(condition: object, text: str) -> None:
    if not condition:
        raise Failed(text)


def say(text: str) -> None:
    """Prints a line with the name of the thread, which is that of its case."""
    print(f"{threading.current_thread().name:13} {text}\n", end="", flush=True)


def with_port(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def attempt(*command: object, stdin: str = "", cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
    words = [str(word) for word in command]
    return subprocess.run(words, input=stdin, capture_output=True, text=True, check=False, cwd=cwd)


def run(*command: object, stdin: str = "", cwd: Path | None = None) -> str:
    done = attempt(*command, stdin=stdin, cwd=cwd)
    hold(done.returncode == 0, f"{' '.join(done.args)}\n{done.stdout}{done.stderr}")
    return done.stdout


def start(name: str, *command: object) -> subprocess.Popen[bytes]:
    """Starts a server that logs to NAME.log. It ends with the sandbox at the latest."""
    with (WORK / f"{name}.log").open("ab") as log:
        words = [str(word) for word in command]
        return subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)


def wait_for(what: str, look: Callable[[], T | None], every: float = 1.0) -> T:
    """Returns the first result of `look` that is true. An error counts as "not yet"."""
    end = time.monotonic() + DEADLINE
    while True:
        reason = ""
        try:
            if found := look():
                return found
        except (Failed, OSError) as error:
            reason = f": {error}"
        hold(time.monotonic() < end, f"waited {DEADLINE} s in vain until {what}{reason}")
        time.sleep(every)
