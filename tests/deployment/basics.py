"""What all checks use: paths, commands and servers."""

import os
import re
import subprocess
import time
import tomllib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "config/deploy"
TOOLS = ROOT / "target/deploy"
PROGRAM = Path(os.environ.get("SPILLGATE", ROOT / "target/debug/spillgate")).absolute()
MANIFEST = tomllib.loads((ROOT / "Cargo.toml").read_text())
VERSION = MANIFEST["workspace"]["package"]["version"]
DEADLINE = 60.0


class Failed(Exception):
    """A failed check. The message says what is wrong."""


def run(*command: object, cwd: Path | None = None) -> str:
    words = [str(word) for word in command]
    done = subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, cwd=cwd)
    if done.returncode != 0:
        raise Failed(f"{' '.join(words)}\n{done.stdout}")
    return done.stdout


def hold(condition: object, text: str) -> None:
    if not condition:
        raise Failed(text)


def wait_for(what: str, look: Callable[[], object], process: subprocess.Popen[bytes] | None = None) -> Any:
    end = time.monotonic() + DEADLINE
    while not (found := look()):
        hold(process is None or process.poll() is None, f"{what}: the process has ended")
        hold(time.monotonic() < end, f"{what}: not within {DEADLINE:.0f} s")
        time.sleep(0.05)
    return found


@contextmanager
def server(log: Path, *command: object) -> Iterator[Callable[[str], str]]:
    """Runs a server. Yields a function that waits for a pattern in its log and returns the first group."""

    def logged(pattern: str) -> str:
        try:
            return str(wait_for(pattern, lambda: re.search(pattern, log.read_text()), process)[1])
        except Failed as error:
            raise Failed(f"{error}\n{log.read_text()}") from error

    with log.open("wb") as output, subprocess.Popen([str(w) for w in command], stdout=output, stderr=output) as process:
        try:
            yield logged
        finally:
            process.terminate()
