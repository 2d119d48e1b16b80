"""What a lease costs beside a check, and how well waiting workers use the slots of a concurrency limit."""

import contextlib
import http.client
import json
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from typing import Any

from checks import KEYS, RATE, http_load
from fleet import Daemon, Fleet, limit
from host import SERVER_CORE, Setup, run
from page import number, table

SLOTS, JOB_SECONDS, WORKERS_EACH = 3, 0.1, 4
LIMITS = limit("api", f"{RATE}/s") + "".join(
    f'[[limit]]\nname = "{name}"\nconcurrency = {concurrency}\naccuracy = "strict"\n'
    for name, concurrency in (("streams", 1000), ("jobs", SLOTS))
)


def cost(setup: Setup, nodes: int) -> list[str]:
    """The time for a check, and how many checks a lease costs under a concurrency and under a rate."""
    with Fleet(setup, LIMITS) as fleet:
        if nodes == 1:
            fleet.single(SERVER_CORE)
        else:
            fleet.add(nodes)
        target = f"127.0.0.1:{fleet.nodes[0].http}"
        loads = [
            http_load(setup, target, path, [{"limit": name, "key": key} for key in KEYS])
            for path, name in (("/v1/check", "api"), ("/v1/leases", "streams"), ("/v1/leases", "api"))
        ]
        rounds = []
        # the first round only warms up
        for _ in range(1 + setup.rounds):
            micros = []
            for load in loads:
                before, count = fleet.cpu(), load()
                micros.append((fleet.cpu() - before) / count * 1e6)
            rounds.append([micros[0], micros[1] / micros[0], micros[2] / micros[0]])
    return [number(median(column)) for column in zip(*rounds[1:], strict=True)]


def work(daemon: Daemon, until: float) -> list[tuple[float, float]]:
    """Does one job after the other. Returns when each began and ended."""
    jobs = []
    body = json.dumps({"limit": "jobs", "key": "all", "wait_ms": 10_000})
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", daemon.http, timeout=60)) as connection:
        while time.monotonic() < until:
            connection.request("POST", "/v1/leases", body.encode(), {"content-type": "application/json"})
            decision: Any = json.load(connection.getresponse())
            if decision["allowed"]:
                begun = time.monotonic()
                time.sleep(JOB_SECONDS)
                jobs.append((begun, time.monotonic()))
                connection.request("DELETE", f"/v1/leases/{decision['lease']}")
                connection.getresponse().read()
    return jobs


def usage(setup: Setup, nodes: int) -> list[str]:
    """The part of the time for which slots are in use, the most holders at once, and the jobs of the nodes."""
    with Fleet(setup, LIMITS) as fleet, ThreadPoolExecutor(nodes * WORKERS_EACH) as pool:
        fleet.add(nodes)
        # all workers wait by then
        begin = time.monotonic() + setup.seconds
        end = begin + 10 * setup.seconds
        done = list(pool.map(lambda daemon: work(daemon, end), fleet.nodes * WORKERS_EACH))
    jobs = [job for worker in done for job in worker]
    used = sum(max(0.0, min(ended, end) - max(begun, begin)) for begun, ended in jobs) / (end - begin) / SLOTS
    most = max(sum(begun <= moment < ended for begun, ended in jobs) for moment, _ in jobs)
    each = [sum(map(len, done[node::nodes])) for node in range(nodes)]
    return [f"{100 * used:.1f} %", str(most), f"{min(each)} to {max(each)}"]


def measure(setup: Setup) -> str:
    costs = [["a single node, over HTTP", *cost(setup, 1)], ["3 nodes, over HTTP", *cost(setup, 3)]]
    core: Any = json.loads(run([setup.programs["lease"], "--bench"], core=None))
    costs.append(["the core alone", number(core["check"] / 1000), number(core["lease"] / core["check"]), ""])
    usages = [[f"{nodes} nodes", *usage(setup, nodes)] for nodes in (3, 5)]
    return "\n\n".join(
        [
            table(["", "a check, µs", "a lease under a concurrency, in checks", "under a rate, in checks"], costs),
            table(["", "slots in use", "most holders at once", "jobs of a node"], usages),
        ]
    )
