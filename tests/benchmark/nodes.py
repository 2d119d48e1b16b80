"""Many daemons on one machine: what an idle node costs, and whether small limits and quotas still work."""

import signal
import statistics
import time

from fleet import LOGIN, QUOTA, Fleet
from host import Setup
from page import number, table

LOGINS = 100


def log_in(fleet: Fleet) -> tuple[int, float]:
    """Each user logs in five times, at different nodes. Returns the granted logins and their median time."""
    granted, seconds = 0, []
    for n in range(LOGINS):
        begun = time.monotonic()
        granted += fleet.nodes[n * 7 % len(fleet.nodes)].check("login", f"user-{n // 5}")
        seconds.append(time.monotonic() - begun)
        time.sleep(0.05)
    return granted, statistics.median(seconds)


def tokens_wrong_after_restarts(fleet: Fleet) -> int:
    """Spends a part of a quota, and restarts three nodes. Returns the tokens that were lost or granted twice."""
    nodes = fleet.nodes
    spent = sum(10 * nodes[n % len(nodes)].check("quota", "customer", 10, wait_ms=1000) for n in range(30))
    for node in nodes[1:4]:
        node.restart(signal.SIGTERM)
    time.sleep(3)
    return abs(fleet.drain("customer") - (1000 - spent)) + abs(fleet.drain("newcomer") - 1000)


def column(setup: Setup, count: int) -> dict[str, str]:
    with Fleet(setup, QUOTA + LOGIN) as fleet:
        begun = time.monotonic()
        fleet.add(count)
        ready = time.monotonic() - begun
        idle, memory = fleet.idle_percent(), fleet.nodes[0].megabytes()
        granted, seconds = log_in(fleet)
        return {
            "time until all are ready": f"{number(ready)} s",
            "an idle node, part of a core": f"{number(idle)} %",
            "memory of an idle node": f"{memory:.0f} MB",
            "logins within the limit that were granted": f"{granted} of {LOGINS}",
            "median time of a login": f"{number(seconds * 1000)} ms",
            "tokens lost or granted twice after three restarts": str(tokens_wrong_after_restarts(fleet)),
        }


def measure(setup: Setup) -> str:
    columns = [column(setup, count) for count in setup.nodes]
    rows = [[name, *(values[name] for values in columns)] for name in columns[0]]
    return table(["", *(f"{count} nodes" for count in setup.nodes)], rows)
