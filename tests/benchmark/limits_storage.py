"""Prints the CPU time of this process for one `hit` of the package `limits`, with our storage and with Redis.

The arguments are the daemon's port and that of Redis. The output is a JSON object of microseconds.
"""

import json
import sys
import time
from importlib import import_module
from statistics import median
from typing import Any

ROUNDS, HITS = 9, 2000
KEYS = [f"user:{i * i}" for i in range(1000)]

# These packages are only in the path of this process.
limits = import_module("limits")
import_module("spillgate.limits")


def micros(limiter: Any) -> float:
    item, begun = limits.parse("1000000/minute"), time.process_time()
    for i in range(HITS):
        if not limiter.hit(item, KEYS[i % len(KEYS)]):
            raise SystemExit("a hit was denied")
    return (time.process_time() - begun) / HITS * 1e6


def main(daemon_port: str, redis_port: str) -> None:
    storages = {
        "spillgate_us": limits.storage.storage_from_string(
            f"spillgate://127.0.0.1:{daemon_port}", timeout=5, unavailable="error"
        ),
        "redis_us": limits.storage.storage_from_string(f"redis://127.0.0.1:{redis_port}"),
    }
    limiters = {name: limits.strategies.FixedWindowRateLimiter(storage) for name, storage in storages.items()}
    # The first round only warms up.
    rounds = [{name: micros(limiter) for name, limiter in limiters.items()} for _ in range(1 + ROUNDS)][1:]
    print(json.dumps({name: median(each[name] for each in rounds) for name in limiters}))


if __name__ == "__main__":
    main(*sys.argv[1:])
