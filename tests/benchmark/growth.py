"""What a check costs the whole cluster as the cluster grows. Each user is far below the limit, as on most days."""

import json
import time

import plot
from fleet import Fleet, limit
from host import MeasurementError, Setup
from page import number, table

LIMITS = {
    "100/s": limit("api", "100/s"),
    "600/m": limit("api", "600/m"),
    "100k/month": limit("api", "100k/month", 'algorithm = "calendar-window"'),
}
SIZES = (1, 3, 10, 20)
USERS, CHECKS_A_SECOND, BATCH = 50_000, 10_000, 250
TITLE = "CPU time of all nodes for a check, µs"


def microseconds(fleet: Fleet) -> float:
    """The CPU time of all nodes for one check, without what they use at rest."""
    seconds, nodes = fleet.setup.seconds, fleet.nodes
    at_rest = fleet.idle_percent() / 100 * len(nodes)
    before, begun, batches = fleet.cpu(), time.monotonic(), int(8 * seconds * CHECKS_A_SECOND / BATCH)
    for batch in range(batches):
        checks = [{"limit": "api", "key": f"user:{(batch * BATCH + k) % USERS}"} for k in range(BATCH)]
        # a user's next request goes to another node
        node = nodes[(batch + batch * BATCH // USERS) % len(nodes)]
        if not json.loads(node.request("/v1/checks", {"checks": checks}))["allowed"]:
            raise MeasurementError("a check within the limit was denied")
        time.sleep(max(0, begun + (batch + 1) * BATCH / CHECKS_A_SECOND - time.monotonic()))
    # the last reports
    time.sleep(2 * seconds)
    return (fleet.cpu() - before - at_rest * (time.monotonic() - begun)) / (batches * BATCH) * 1e6


def measure(setup: Setup) -> str:
    names = {size: f"{size} nodes" if size > 1 else "1 node" for size in SIZES if size <= max(setup.nodes)}
    costs: dict[str, dict[str, float]] = {rate: {} for rate in LIMITS}
    for size, name in names.items():
        for rate, text in LIMITS.items():
            with Fleet(setup, text) as fleet:
                fleet.add(size)
                costs[rate][name] = microseconds(fleet)
    groups = {rate: {f"spillgate, {name}": micros for name, micros in cost.items()} for rate, cost in costs.items()}
    (setup.images / "growth.svg").write_text(plot.bars(TITLE, groups))
    rows = [[name, *(number(cost[name]) for cost in costs.values())] for name in names.values()]
    return f"![{TITLE}](images/growth.svg)\n\n{table(['cluster', *(f'{rate}, µs' for rate in LIMITS)], rows)}"
