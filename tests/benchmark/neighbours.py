"""Users who need no peer share the client for Python with users who wait for far peers."""

import contextlib
import json
import subprocess
import sys
import time

import network
from application import FAILED
from checks import LUA_BUCKET
from host import MeasurementError, Setup
from network import RATE, Check
from page import number, table
from router import address

ROUND_TRIPS_MS = (150, 300, 600)
LIGHT, HEAVY = "light", "heavy"
STEP_SECONDS = 0.02


def draw_checks(seconds: float, run: str, heavy_per_step: int) -> list[Check]:
    """In each step, a new user sends one request. A heavy user sends 90 % of the limit, and then the next one does."""
    checks = []
    for step in range(int(seconds / STEP_SECONDS)):
        at = step * STEP_SECONDS
        heavy_user = step * heavy_per_step // (RATE * 9 // 10)
        checks += [Check(at, HEAVY, f"{run}:heavy:{heavy_user}", 0) for _ in range(heavy_per_step)]
        checks.append(Check(at, LIGHT, f"{run}:light:{step}", 0))
    return checks


def send(on: list[str], limiter: dict[str, object], checks: list[Check]) -> list[Check]:
    job = {**limiter, "start": time.monotonic() + 3, "checks": [(check.at, check.key) for check in checks]}
    words = [*on, sys.executable, "-B", str(network.HERE / "application.py")]
    results = json.loads(subprocess.check_output(words, input=json.dumps(job), text=True))
    for check, (outcome, seconds) in zip(checks, results, strict=True):
        if outcome == FAILED:
            raise MeasurementError("a check failed without a fault")
        check.seconds = seconds
    return checks


def measure(setup: Setup) -> str:
    ours: dict[str, object] = {"url": "http://127.0.0.1:8470", "command": ["api", None]}
    script = ["EVAL", LUA_BUCKET, "1", None, str(RATE), str(RATE)]
    redis = {
        "host": address(network.MACHINES),
        "port": network.PORT,
        "command": script,
        "timeout": 5,
        "connections": 160,
    }
    seconds = 8 * setup.seconds

    rows = []
    for round_trip_ms in ROUND_TRIPS_MS:
        with network.machines(round_trip_ms) as on, contextlib.ExitStack() as stack:
            network.start_nodes(setup, on, stack)
            network.start_redis(on, stack)
            alone = send(on[0], ours, draw_checks(seconds, "alone", 0))
            mixed = send(on[0], ours, draw_checks(seconds, "mixed", 3))
            central = send(on[0], redis, draw_checks(seconds, "mixed", 3))

        light = [network.milliseconds([c for c in run if c.kind == LIGHT])[1] for run in (alone, mixed, central)]
        slowest = 1000 * max(check.seconds for check in mixed)
        rows.append([f"{round_trip_ms} ms", *map(number, light), number(slowest)])

    heads = [
        "round trip",
        "alone: 99 %, ms",
        "beside heavy users: 99 %, ms",
        "Redis: 99 %, ms",
        "slowest heavy check, ms",
    ]
    return table(heads, rows)
