"""Three nodes with metered usage for each of many customers: an export, an import into another cluster, and memory."""

import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from fleet import LOGIN, Daemon, Fleet, limit
from host import Setup, run
from page import number, table
from settings import seconds

BATCH = 1000


def quota(history: int) -> str:
    return limit("quota", "1000/month", f"history = {history}") + LOGIN


def use(fleet: Fleet, customers: int) -> None:
    for first in range(0, customers, BATCH):
        keys = range(first, min(first + BATCH, customers))
        checks = [{"limit": "quota", "key": f"customer-{n}", "cost": 1 + n % 100} for n in keys]
        fleet.nodes[0].request("/v1/checks", {"checks": checks})
    time.sleep(2)


def transfer(fleet: Fleet, node: Daemon, verb: str, file: Path) -> None:
    run([fleet.setup.programs["spillgate"], "usage", verb, "quota", file, "--addr", f"http://127.0.0.1:{node.http}"])


def timed(node: Daemon, work: Callable[[], None]) -> tuple[float, float]:
    """The seconds that `work` takes, and those of the slowest check at `node` meanwhile."""
    done = threading.Event()

    def check() -> float:
        slowest = 0.0
        while not done.wait(0.005):
            slowest = max(slowest, seconds(lambda: node.check("login", f"user-{time.monotonic()}")))
        return slowest

    with ThreadPoolExecutor() as pool:
        checking = pool.submit(check)
        try:
            total = seconds(work)
        finally:
            done.set()
    return total, checking.result()


def bytes_per_key(setup: Setup, history: int) -> float:
    """The memory of a key that has usage in this month and in the last, at a node that has granted nothing."""
    with Fleet(setup, quota(history)) as fleet:
        fleet.add(3)
        empty = fleet.nodes[1].megabytes()
        use(fleet, setup.customers)
        starts = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(time.time() + 4))
        fleet.nodes[0].request("/v1/limits/quota", {"rate": "1000/month", "history": history, "starts": starts}, "PUT")
        time.sleep(10)
        use(fleet, setup.customers)
        fleet.idle_percent()
        return (fleet.nodes[1].megabytes() - empty) * 1e6 / setup.customers


def measure(setup: Setup) -> str:
    with Fleet(setup, quota(1), on_disk=True) as old, Fleet(setup, quota(1), on_disk=True) as new:
        file, again = old.directory / "usage.csv", old.directory / "again.csv"
        old.add(3)
        use(old, setup.customers)
        exported = timed(old.nodes[1], lambda: transfer(old, old.nodes[1], "export", file))
        for node in old.nodes:
            node.stop(signal.SIGKILL)
        new.add(3)
        imported = timed(new.nodes[0], lambda: transfer(new, new.nodes[0], "import", file))
        time.sleep(5 * setup.seconds)
        transfer(new, new.nodes[2], "export", again)
        lines = sorted(file.read_text().splitlines())
        is_same = len(lines) > setup.customers and lines == sorted(again.read_text().splitlines())
    rows = [
        ["`spillgate usage export`", f"{number(exported[0])} s"],
        ["the slowest check meanwhile", f"{number(exported[1] * 1000)} ms"],
        ["`spillgate usage import` into a new cluster", f"{number(imported[0])} s"],
        ["the slowest check meanwhile", f"{number(imported[1] * 1000)} ms"],
        ["another node of the new cluster exports the same rows", "yes" if is_same else "no"],
        ["memory for a key that is not metered", f"{bytes_per_key(setup, 0):,.0f} bytes"],
        ["memory for a metered key with one ended period", f"{bytes_per_key(setup, 1):,.0f} bytes"],
    ]
    return table([f"3 nodes, {setup.customers:,} keys", "measured"], rows)
