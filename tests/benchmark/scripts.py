"""The CPU time that a check costs Redis, relative to a plain token bucket in Lua."""

import json
import statistics
from collections.abc import Callable

from checks import LUA_BUCKET
from fleet import Fleet, limit
from host import MeasurementError, Server, Setup, free_port, run
from page import table
from stores import COMMANDS, SECTIONS

KEYS, CONNECTIONS = 1000, (1, 32)
BODIES = [json.dumps({"limit": "api", "key": f"user:{key}"}, separators=(",", ":")) for key in range(KEYS)]
LIMITS = [
    ("token-bucket", "10000/s"),
    ("token-bucket", "10000/h"),
    ("leaky-bucket", "10000/s"),
    ("fixed-window", "10000/h"),
    ("sliding-window", "10000/h"),
    ("expiring-counter", "10000/h"),
    ("calendar-window", "10000/month"),
]


def relative_cost(setup: Setup, redis: Server, redis_port: int, node_port: int, connections: int) -> float:
    script = run(["redis-cli", "-p", redis_port, "SCRIPT", "LOAD", LUA_BUCKET]).strip()

    def plain() -> int:
        requests = int(5000 * setup.seconds)
        options = ["-h", "127.0.0.1", "-p", redis_port, "-c", connections, "-r", KEYS, "-n", requests]
        run(["redis-benchmark", *options, "EVALSHA", script, 1, "lua:__rand_int__", 10_000, 10_000], core=None)
        return requests

    def ours() -> int:
        options = [f"127.0.0.1:{node_port}", connections, 1, setup.seconds / 2, "/v1/check"]
        good, bad = map(int, run([setup.programs["load"], *options, *BODIES], core=None).split())
        if bad or not good:
            raise MeasurementError(f"{bad} of {good + bad} checks failed")
        return good

    def cost(load: Callable[[], int]) -> float:
        before = redis.cpu()
        checks = load()
        return (redis.cpu() - before) / checks

    return statistics.median(cost(ours) / cost(plain) for _ in range(setup.rounds))


def row(setup: Setup, algorithm: str, rate: str) -> list[str]:
    """Every check is allowed. The timeout is so long that Redis decides all of them."""
    port = free_port()
    settings = f'{SECTIONS["redis"].format(port)}timeout = "5s"\n' + limit("api", rate, f'algorithm = "{algorithm}"')
    with (
        Server([*COMMANDS["redis"].format(port).split(), "--save", ""], None) as redis,
        Fleet(setup, settings) as fleet,
    ):
        redis.wait_for_port(port)
        node = fleet.single()
        ratios = [relative_cost(setup, redis, port, node.http, connections) for connections in CONNECTIONS]
        if json.loads(node.request("/v1/cluster"))["mode"] != "redis":
            raise MeasurementError("Redis does not decide")
    return [f"{algorithm}, {rate}", *(f"{ratio:.2f}" for ratio in ratios)]


def measure(setup: Setup) -> str:
    return table(["limit", "1 connection", "32 connections"], [row(setup, *rule) for rule in LIMITS])
