"""A check in the core, without any protocol, compared with the library governor."""

import json

from host import MeasurementError, Setup, run
from page import table

# the names that crates/core/benches/check.rs prints, and their names on the page
SHOWN = {
    "single node, uniform keys, 1 thread": "token bucket, single node",
    "one of two nodes, uniform keys, 1 thread": "token bucket, node of a cluster",
    "one of two nodes, Zipf keys, 1 thread": "token bucket, node of a cluster, a few keys get most checks",
    "one of two nodes, new keys, 1 thread": "token bucket, node of a cluster, each key is new",
    "leaky bucket, uniform keys, 1 thread": "leaky bucket, node of a cluster",
    "fixed window, uniform keys, 1 thread": "fixed window, node of a cluster",
    "sliding window, uniform keys, 1 thread": "sliding window, node of a cluster",
}


def measure(setup: Setup) -> str:
    lines = run([setup.programs["check"], "--bench", "--json"], core=None).splitlines()
    results = {result["name"]: result for result in map(json.loads, lines)}
    if missing := SHOWN.keys() - results.keys():
        raise MeasurementError(f"the core's benchmark lacks {sorted(missing)}")
    rows = [[words, f"{results[n]['nanos']:,.0f}", f"{results[n]['ratio']:.2f}"] for n, words in SHOWN.items()]
    return table(["limit", "time, ns", "relative to governor"], rows)
