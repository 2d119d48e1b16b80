"""The CPU time of allowed and denied checks beside another build, and the journal's memory in a flood.

SPILLGATE_BENCH_BASELINE names that build's daemon.
"""

import os
import socket
import statistics
from dataclasses import replace
from pathlib import Path

from fleet import Daemon, Fleet, limit
from host import MeasurementError, Setup
from page import number, table

RATES = {"allowed": "1000M/s", "denied": "1/365d"}
LIMITS = limit("closed", "0/s") + "".join(
    limit(name, rate) + f'[[rule]]\nname = "{name}"\nlimits = [{{ limit = "{name}" }}]\n'
    for name, rate in RATES.items()
)
KEYS = 32
# each protocol, with the bytes that occur once in each of its responses
MARKS = {"/v1/check": b"HTTP/1.1 ", "/v1/allow": b"HTTP/1.1 ", "CL.THROTTLE": b"*5\r\n"}


def request(protocol: str, outcome: str, key: int) -> str:
    if protocol == "CL.THROTTLE":
        return f"CL.THROTTLE {outcome}{key} {'1000000 1000000 1' if outcome == 'allowed' else '0 1 86400'}\r\n"
    if protocol == "/v1/allow":
        return f"GET /v1/allow/{outcome}/items HTTP/1.1\r\nhost: x\r\nx-forwarded-for: 192.0.2.{key}\r\n\r\n"

    body = f'{{"limit":"{outcome}","key":"user:{key}"}}'
    head = f"host: x\r\ncontent-type: application/json\r\ncontent-length: {len(body)}"
    return f"POST /v1/check HTTP/1.1\r\n{head}\r\n\r\n{body}"


def exchange(connection: socket.socket, requests: list[str], mark: bytes) -> None:
    connection.sendall("".join(requests).encode())
    received = b""
    while received.count(mark) < len(requests):
        more = connection.recv(1 << 20)
        if not more:
            raise MeasurementError("the daemon has closed the connection")
        received += more


def cpu_seconds(daemon: Daemon, protocol: str, outcome: str, depth: int) -> float:
    requests = [request(protocol, outcome, key) for key in range(KEYS)]
    with socket.create_connection(("127.0.0.1", daemon.resp if protocol == "CL.THROTTLE" else daemon.http)) as link:
        before = daemon.cpu()
        for turn in range(500):
            first = turn * depth % KEYS
            exchange(link, requests[first : first + depth], MARKS[protocol])
        return daemon.cpu() - before


def ratio(setup: Setup, daemons: list[Daemon], protocol: str, outcome: str, depth: int) -> str:
    rounds = [[cpu_seconds(one, protocol, outcome, depth) for one in daemons] for _ in range(3 * setup.rounds)]
    return f"{statistics.median(ours / theirs for ours, theirs in rounds):.2f}"


def flood(setup: Setup) -> str:
    """A limit with a rate of 0 keeps no keys, so all new memory is the journal's."""
    keys = 10 * setup.customers
    with Fleet(setup, LIMITS) as fleet:
        daemon = fleet.single()
        before = daemon.metric("process_resident_memory_bytes")
        with socket.create_connection(("127.0.0.1", daemon.resp)) as link:
            for first in range(0, keys, 500):
                checks = [f"SPILLGATE.CHECK closed bot:{key}\r\n" for key in range(first, first + 500)]
                exchange(link, checks, b"over_limit\r\n")

        megabytes = max(daemon.metric("process_resident_memory_bytes") - before, 0) / 1e6
    return f"{number(keys)} denials of different keys add {number(megabytes)} MB to the process."


def measure(setup: Setup) -> str:
    baseline = os.environ.get("SPILLGATE_BENCH_BASELINE")
    if not baseline:
        return flood(setup)

    with Fleet(setup, LIMITS) as ours, Fleet(replace(setup, programs={"spillgate": Path(baseline)}), LIMITS) as theirs:
        daemons = [ours.single(0), theirs.single(0)]
        rows = [
            [protocol, *(ratio(setup, daemons, protocol, outcome, depth) for depth in (1, KEYS) for outcome in RATES)]
            for protocol in MARKS
        ]
    heads = ["request", "allowed", "denied", f"allowed, {KEYS} in a pipeline", f"denied, {KEYS} in a pipeline"]
    return f"{table(heads, rows)}\n\n{flood(setup)}"
