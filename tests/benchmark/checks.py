"""The server's CPU time for a check over HTTP and the Redis protocol, compared with throttlecrab and Redis."""

import contextlib
import json
from collections.abc import Callable
from statistics import median

import plot
from fleet import Daemon, Fleet, limit
from host import SERVER_CORE, MeasurementError, Server, Setup, free_port, run
from page import number, table

# more tokens than the load can use, so that every request is allowed
RATE = 1_000_000
CONNECTIONS, PIPELINE, BATCH = 32, 16, 100
# different lengths, like real names
KEYS = [f"user:{i * i}" for i in range(1000)]
OURS, CRAB, LUA, INCR = "spillgate", "throttlecrab", "Redis, Lua bucket", "Redis, INCR"
TITLE = "CPU time of the server for a check, µs"

LUA_BUCKET = """
local now = redis.call('TIME'); now = now[1] + now[2] / 1000000
local burst, rate = tonumber(ARGV[1]), tonumber(ARGV[2])
local state = redis.call('HMGET', KEYS[1], 't', 'n')
local tokens = math.min(burst, (tonumber(state[2]) or burst) + (now - (tonumber(state[1]) or now)) * rate)
local allowed = tokens >= 1
if allowed then tokens = tokens - 1 end
redis.call('HSET', KEYS[1], 't', tostring(now), 'n', tostring(tokens))
redis.call('EXPIRE', KEYS[1], 60)
return {allowed and 1 or 0, math.floor(tokens)}
"""

# sends requests for one round, and returns the number of checks
Load = Callable[[], int]
# by the way in which checks arrive, and by program
Subjects = dict[str, dict[str, tuple[Server, Load]]]


def http_load(setup: Setup, target: object, path: str, bodies: list[object], pipeline: int = 1, each: int = 1) -> Load:
    """`each` is the number of checks in a body."""
    texts = [json.dumps(body, separators=(",", ":")) for body in bodies]

    def load() -> int:
        out = run([setup.programs["load"], target, CONNECTIONS, pipeline, setup.seconds, path, *texts])
        good, bad = map(int, out.split())
        if bad or not good:
            raise MeasurementError(f"{bad} of {good + bad} requests for {path} at {target} failed")
        return good * each

    return load


def redis_load(setup: Setup, port: int, pipeline: int, *command: object) -> Load:
    """redis-benchmark takes a number of requests, so each round sets that number for the next."""
    least = 10 * CONNECTIONS * pipeline
    requests = least

    def load() -> int:
        nonlocal requests
        sent = requests
        options = ["-p", port, "-c", CONNECTIONS, "-P", pipeline, "-r", len(KEYS), "-n", sent, "--csv"]
        out = run(["redis-benchmark", "-h", "127.0.0.1", *options, *command])
        per_second = float(out.strip().splitlines()[-1].split('","')[1])
        # a very short round may have no measurable time
        requests = max(least, int(min(per_second, 2e6) * setup.seconds) // pipeline * pipeline)
        return sent

    return load


def http_subjects(setup: Setup, ours: Daemon, crab: Server, crab_port: int) -> Subjects:
    own: list[object] = [{"limit": "api", "key": key, "cost": 1} for key in KEYS]
    crabs: list[object] = [{"key": key, "max_burst": RATE, "count_per_period": RATE, "period": 1} for key in KEYS]
    batches: list[object] = [
        {"checks": [{"limit": "api", "key": key} for key in KEYS[i : i + BATCH]]} for i in range(0, len(KEYS), BATCH)
    ]
    tcp = f"127.0.0.1:{ours.http}"
    subjects: Subjects = {
        way: {
            OURS: (ours, http_load(setup, tcp, "/v1/check", own, pipeline)),
            CRAB: (crab, http_load(setup, f"127.0.0.1:{crab_port}", "/throttle", crabs, pipeline)),
        }
        for way, pipeline in (("HTTP", 1), ("HTTP, pipelined", PIPELINE))
    }
    return subjects | {
        "HTTP, Unix socket": {OURS: (ours, http_load(setup, ours.unix, "/v1/check", own))},
        f"HTTP, batches of {BATCH}": {OURS: (ours, http_load(setup, tcp, "/v1/checks", batches, each=BATCH))},
    }


def start(setup: Setup, stack: contextlib.ExitStack) -> Subjects:
    ours = stack.enter_context(Fleet(setup, limit("api", f"{RATE}/s"))).single(SERVER_CORE)
    crab_http, crab_resp, redis_port = free_port(), free_port(), free_port()
    options = ["--http", "--http-host", "127.0.0.1", "--http-port", crab_http, "--log-level", "error"]
    options += ["--redis", "--redis-host", "127.0.0.1", "--redis-port", crab_resp]
    crab = stack.enter_context(Server([setup.programs["throttlecrab"], *options]))
    options = ["--bind", "127.0.0.1", "--port", redis_port, "--save", "", "--dir", ours.unix.parent]
    redis = stack.enter_context(Server(["redis-server", *options]))
    for server, port in ((crab, crab_http), (crab, crab_resp), (redis, redis_port)):
        server.wait_for_port(port)
    script = run(["redis-cli", "-p", redis_port, "SCRIPT", "LOAD", LUA_BUCKET]).strip()
    key = "key:__rand_int__"
    return http_subjects(setup, ours, crab, crab_http) | {
        way: {
            OURS: (ours, redis_load(setup, ours.resp, pipeline, "CL.THROTTLE", key, RATE, RATE, 1)),
            CRAB: (crab, redis_load(setup, crab_resp, pipeline, "THROTTLE", key, RATE, RATE, 1)),
            LUA: (redis, redis_load(setup, redis_port, pipeline, "EVALSHA", script, 1, f"lua:{key}", RATE, RATE)),
            INCR: (redis, redis_load(setup, redis_port, pipeline, "INCR", key)),
        }
        for way, pipeline in (("Redis protocol", 1), ("Redis protocol, pipelined", PIPELINE))
    }


def measure(setup: Setup) -> str:
    micros: dict[str, dict[str, list[float]]] = {}
    with contextlib.ExitStack() as stack:
        subjects = start(setup, stack)
        # the first round only warms up
        for counts in [False] + [True] * setup.rounds:
            for way, programs in subjects.items():
                for name, (server, load) in programs.items():
                    before, checks = server.cpu(), load()
                    if counts:
                        micros.setdefault(way, {}).setdefault(name, []).append((server.cpu() - before) / checks * 1e6)
    medians = {way: {name: median(rounds) for name, rounds in programs.items()} for way, programs in micros.items()}
    (setup.images / "checks.svg").write_text(plot.bars(TITLE, medians))

    def ratio(programs: dict[str, list[float]], other: str) -> str:
        if other not in programs:
            return ""
        return f"{median(a / b for a, b in zip(programs[OURS], programs[other], strict=True)):.2f}"

    others = (CRAB, LUA, INCR)
    rows = [
        [way, number(medians[way][OURS]), *(ratio(programs, other) for other in others)]
        for way, programs in micros.items()
    ]
    heads = ["checks arrive by", "spillgate, µs", *(f"relative to {other}" for other in others)]
    return f"![{TITLE}](images/checks.svg)\n\n{table(heads, rows)}"
