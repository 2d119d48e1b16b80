"""A replay of a long log, compared with awk, which only counts the requests of each address."""

import os
import random
import re
import subprocess
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from host import LOAD_CORE, MeasurementError, Setup, pinned
from page import number, table

FORMATS = {
    "combined": '{0} - - [{1}] "GET /items/{3} HTTP/1.1" 200 5120 "https://shop.example/" "Mozilla/5.0 (X11; Linux)"\n',
    "JSON": '{{"ts":{2}.25,"request":{{"client_ip":"{0}","method":"GET","uri":"/items/{3}"}},"status":200}}\n',
}
# what makes awk count by the address in each format
AWK = {"combined": ["{ n[$1]++ }"], "JSON": ['-F"', "{ n[$8]++ }"]}
RULE = '[[rule]]\nname = "site"\nlimits = [{ limit = "api", key = ["address"], path = "/items/*" }]\n'
START, LINES_A_SECOND = 1_772_496_000, 1000


def write_log(path: Path, form: str, lines: int, keys: int) -> None:
    addresses = [f"10.{key >> 16}.{key >> 8 & 255}.{key & 255}" for key in range(keys)]
    draw = random.Random(1)
    with path.open("w") as log:
        for second in range(START, START + lines // LINES_A_SECOND):
            date = time.strftime("%d/%b/%Y:%H:%M:%S +0000", time.gmtime(second))
            before, after = FORMATS[form].format("\0", date, second, second % 1000).split("\0")
            log.writelines(before + address + after for address in draw.choices(addresses, k=LINES_A_SECOND))


def most_memory(pid: int) -> float:
    """Waits for the end of a process, and returns its most memory in MB.

    `ru_maxrss` would include the most memory of this script, which a child inherits.
    """
    kilobytes = 0
    while found := re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text()):
        kilobytes = int(found[1])
        time.sleep(0.01)
    return kilobytes * 1024 / 1e6


def cost(command: Sequence[object]) -> tuple[float, float]:
    """The CPU time of a program in seconds, and its most memory in MB."""
    with subprocess.Popen(pinned(command, LOAD_CORE), stdout=subprocess.DEVNULL) as process:
        memory = most_memory(process.pid)
        _, status, used = os.wait4(process.pid, 0)
    if status != 0:
        raise MeasurementError(f"{command[0]} failed")
    return used.ru_utime + used.ru_stime, memory


def row(setup: Setup, form: str, lines: int, keys: int, rule: str = "") -> list[str]:
    with tempfile.TemporaryDirectory() as folder:
        log, config = Path(folder, "access.log"), Path(folder, "spillgate.toml")
        write_log(log, form, lines, keys)
        config.write_text(f'[[limit]]\nname = "api"\nrate = "60/m"\n{rule}')
        seconds, memory = cost([setup.programs["spillgate"], "replay", log, "--config", config])
        peer, _ = cost(["awk", *AWK[form], log])
    name = f"{form}, through a rule" if rule else form
    return [name, *map(number, (lines, keys, lines / seconds, seconds / max(peer, 1e-3), memory))]


def measure(setup: Setup) -> str:
    size = setup.customers
    rows = [
        row(setup, "combined", 2 * size, size // 10),
        row(setup, "combined", 2 * size, size // 10, RULE),
        row(setup, "JSON", 2 * size, size // 10),
        row(setup, "combined", 10 * size, size // 10),
        row(setup, "combined", 10 * size, size),
    ]
    return table(["log", "lines", "keys", "lines a second", "time, relative to awk", "most memory, MB"], rows)
