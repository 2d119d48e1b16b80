"""Three nodes with settings for each of many customers: an import, a single change, a crash and a join."""

import hashlib
import json
import signal
import time
from collections.abc import Callable

from fleet import Daemon, Fleet, limit
from host import MeasurementError, Setup, run
from page import number, table

PLANS = limit("quota", "1000/month", '[[limit.plan]]\nname = "gold"\nrate = "1M/month"')


def seconds(work: Callable[[], object]) -> float:
    begun = time.monotonic()
    work()
    return time.monotonic() - begun


def wait_for_all(fleet: Fleet, condition: Callable[[Daemon], bool]) -> None:
    deadline = time.monotonic() + 300
    while not all(condition(node) for node in fleet.running()):
        if time.monotonic() > deadline:
            raise MeasurementError("the nodes do not agree on the settings")
        time.sleep(0.001)


def command(fleet: Fleet, node: Daemon, *words: str) -> str:
    return run([fleet.setup.programs["spillgate"], "key", *words, "--addr", f"http://127.0.0.1:{node.http}"])


def change_one(fleet: Fleet) -> None:
    fleet.nodes[0].request("/v1/limits/quota/keys", {"keys": [{"key": "new", "rate": "7/month"}]})
    wait_for_all(fleet, lambda node: json.loads(node.request("/v1/keys/quota/new"))["capacity"] == 7)


def exported(fleet: Fleet, node: Daemon) -> str:
    file = fleet.directory / f"{node.http}.csv"
    command(fleet, node, "export", "quota", str(file))
    return hashlib.sha256(file.read_bytes()).hexdigest()


def measure(setup: Setup) -> str:
    customers = setup.customers
    with Fleet(setup, PLANS, on_disk=True) as fleet:
        fleet.add(3)
        file, empty = fleet.directory / "customers.csv", fleet.nodes[1].megabytes()
        file.write_text("key,plan\n" + "".join(f"customer-{n},gold\n" for n in range(customers)))
        imported = seconds(lambda: command(fleet, fleet.nodes[0], "import", "quota", str(file)))
        spread = seconds(lambda: wait_for_all(fleet, lambda node: node.metric("spillgate_key_settings") == customers))
        idle, full = fleet.idle_percent(), fleet.nodes[1].megabytes()
        one = seconds(lambda: change_one(fleet))
        restarted = seconds(lambda: fleet.nodes[0].restart(signal.SIGKILL))
        joined = seconds(fleet.add)
        exports = {exported(fleet, node) for node in fleet.nodes}
    rows = [
        ["`spillgate key import`, until all nodes have the settings", f"{number(imported + spread)} s"],
        ["memory for the settings of a key", f"{(full - empty) * 1e6 / customers:,.0f} bytes"],
        ["an idle node, part of a core", f"{number(idle)} %"],
        ["one further change, until all nodes apply it", f"{number(one * 1000)} ms"],
        ["a node crashes, until it is ready again", f"{number(restarted)} s"],
        ["a new node, until it is ready", f"{number(joined)} s"],
        ["the four nodes then export the same file", "yes" if len(exports) == 1 else "no"],
    ]
    return table([f"3 nodes, {customers:,} keys with a plan", "measured"], rows)
