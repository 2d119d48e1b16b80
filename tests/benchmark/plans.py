"""Three nodes whose customers all change their plan at the same period's end, while checks are timed."""

import json
import time
from datetime import UTC, datetime

from fleet import Daemon, Fleet, limit
from host import MeasurementError, Setup, run
from page import number, table

PLAN = 'plan = [{{ name = "free" }}, {{ name = "gold", rate = "{}" }}]'
LIMITS = {
    "quota": limit("quota", "1000/month", PLAN.format("1M/month")),
    "speed": limit("speed", "5/s", PLAN.format("50/s")),
}
# more than `free` allows, so a check is denied if the plan changes before the period does
USED = 5000
# how long the set-up may take for each customer
SETUP_SECONDS = 0.0008


def import_rows(fleet: Fleet, command: list[str], header: str, values: str, customers: int) -> None:
    file = fleet.directory / "rows.csv"
    file.write_text(f"key,{header}\n" + "".join(f"customer-{n},{values}\n" for n in range(customers)))
    run([fleet.setup.programs["spillgate"], *command, file, "--addr", f"http://127.0.0.1:{fleet.nodes[0].http}"])


def set_up(fleet: Fleet, customers: int, end: int) -> None:
    """Puts each customer on `gold` with some usage, until its period ends at the Unix time `end`."""
    time_of_end = datetime.fromtimestamp(end, UTC).strftime("%Y-%m-%dT%H:%M:%S")
    import_rows(fleet, ["customer", "import"], "plan,timezone,starts", f"gold,UTC,{time_of_end}", customers)
    import_rows(fleet, ["usage", "import", "quota"], "used", str(USED), customers)

    change = f"gold,{time_of_end}Z,free"
    for name in LIMITS:
        import_rows(fleet, ["key", "import", name], "plan,scheduled_from,scheduled_plan", change, customers)


def checks_until(node: Daemon, end: float, customers: int) -> list[str]:
    """Checks customers under both limits until a Unix time. Returns the cells for the denials and the slowest check."""
    denied = 0
    seconds: list[float] = []
    while time.time() < end:
        # a prime step, so that the order differs from that of the changes
        key = f"customer-{len(seconds) * 7919 % customers}"
        batch = {"mode": "all", "checks": [{"limit": name, "key": key} for name in LIMITS]}

        begun = time.monotonic()
        response = node.request("/v1/checks", batch)
        seconds.append(time.monotonic() - begun)

        denied += not json.loads(response)["allowed"]
        time.sleep(0.002)
    return [f"{denied} of {len(seconds):,}", number(max(seconds) * 1000)]


def measure(setup: Setup) -> str:
    customers = max(setup.customers // 10, 1000)
    seconds = 15 * setup.seconds
    with Fleet(setup, "".join(LIMITS.values()), on_disk=True) as fleet:
        fleet.add(3)
        end = int(time.time() + 10 + customers * SETUP_SECONDS + seconds)
        set_up(fleet, customers, end)
        if time.time() > end - seconds:
            raise MeasurementError("the set-up has taken until the period's end")
        time.sleep(max(0, end - seconds - time.time()))

        before = checks_until(fleet.nodes[0], end - 0.5, customers)
        during = checks_until(fleet.nodes[0], end + seconds, customers)

        plans = {json.loads(node.request(f"/v1/customers/customer-{customers - 1}"))["plan"] for node in fleet.nodes}
        if plans != {"free"}:
            raise MeasurementError(f"the nodes have the plans {plans} after the change")

    heads = [f"3 nodes, {customers:,} customers under 2 limits", "checks denied", "slowest check, ms"]
    return table(heads, [["before the period's end", *before], ["while all plans change", *during]])
