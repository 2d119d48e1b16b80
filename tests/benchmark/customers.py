"""Three nodes with a quota for each of many customers. Nodes join, leave and crash while logins are timed."""

import json
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from fleet import LOGIN, QUOTA, Fleet
from host import Setup
from page import number, table

BATCH, COST = 1000, 10


def fill(fleet: Fleet, customers: int) -> int:
    """Sends a check for each customer to each node. Returns how many were denied."""
    denied = 0
    for first in range(0, customers, BATCH):
        keys = range(first, min(first + BATCH, customers))
        batch = {"checks": [{"limit": "quota", "key": f"customer-{n}", "cost": COST} for n in keys]}
        for node in fleet.nodes:
            denied += sum(not result["allowed"] for result in json.loads(node.request("/v1/checks", batch))["results"])
    return denied


def logins_during(fleet: Fleet, what: str, change: Callable[[], None]) -> list[str]:
    """A row about the logins during a change and after it. Each is a user's first, so none should be denied."""
    done = threading.Event()

    def log_in() -> list[tuple[bool, float]]:
        logins: list[tuple[bool, float]] = []
        while not done.wait(0.005):
            begun = time.monotonic()
            logins.append((fleet.nodes[0].check("login", f"{what}-{len(logins)}"), time.monotonic() - begun))
        return logins

    with ThreadPoolExecutor() as pool:
        logging_in = pool.submit(log_in)
        try:
            change()
            time.sleep(6 * fleet.setup.seconds)
        finally:
            done.set()
    allowed, seconds = zip(*logging_in.result(), strict=True)
    most = max(node.megabytes("VmHWM") for node in fleet.running())
    return [what, f"{allowed.count(False)} of {len(allowed):,}", number(max(seconds) * 1000), f"{most:,.0f}"]


def measure(setup: Setup) -> str:
    customers = setup.customers
    with Fleet(setup, QUOTA + LOGIN) as fleet:
        fleet.add(3)
        empty, before = fleet.nodes[0].megabytes(), fleet.cpu()
        denied = fill(fleet, customers)
        micros = (fleet.cpu() - before) / (3 * customers) * 1e6
        idle, full = fleet.idle_percent(), fleet.nodes[0].megabytes()
        changes = [
            logins_during(fleet, "nothing changes", lambda: None),
            logins_during(fleet, "a node joins", fleet.add),
            logins_during(fleet, "a node leaves", lambda: fleet.nodes[1].stop(signal.SIGTERM)),
            logins_during(fleet, "a node crashes and restarts", lambda: fleet.nodes[2].restart(signal.SIGKILL)),
        ]
        expected = {"customer-0": 1000 - 3 * COST, f"customer-{customers - 1}": 1000 - 3 * COST, "newcomer": 1000}
        wrong = sum(abs(fleet.drain(key) - tokens) for key, tokens in expected.items())
    costs = [
        ["a check with its gossip, CPU time of all nodes", f"{number(micros)} µs"],
        ["an idle node, part of a core", f"{number(idle)} %"],
        ["memory of an idle node", f"{full:,.0f} MB"],
        ["memory for a key", f"{(full - empty) * 1e6 / customers:,.0f} bytes"],
        ["checks within the quota that were denied", f"{denied:,}"],
        ["tokens of three customers that were lost or granted twice, after the changes below", f"{wrong:,}"],
    ]
    heads = ["while", "logins denied", "slowest login, ms", "most memory of a node so far, MB"]
    return table([f"3 nodes, {customers:,} keys", "measured"], costs) + "\n\n" + table(heads, changes)
