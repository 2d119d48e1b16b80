"""The situations of the manual's table in which a node is drained, restarts, or has no share yet."""

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count

from far_nodes import member
from servers import daemon, free_port, relay, request, until
from situations import (
    ALLOWING,
    DENYING,
    LIMIT,
    WITH_SECOND,
    ask_node,
    best_of,
    is_denied,
    is_limited,
    limits,
    node,
    outcome,
    second_node,
    situation,
    spend,
)
from systemd import service

METERED_LIMIT = LIMIT + "\nhistory = 1"
# longer than the libraries' timeout, and than the interval of HAProxy's health check
BETWEEN_PROCESSES = 0.6


@situation("The node is drained.", ALLOWING)
def drained(app):
    with node(app):
        ask_node(app, "POST", "/v1/drain")
        return best_of(3, lambda number: is_limited(app, key=f"drained{number}"), "limited")


@situation("The node is drained, and you have named a second one.", WITH_SECOND)
def drained_with_second(app):
    def keys_at_second():
        return len(json.loads(request(app.ports["8480"], "/v1/top").body)["keys"])

    def is_counted_by_second():
        assert is_denied(app.get("spent")), "a request passes uncounted"
        before = keys_at_second()
        app.get(next(keys))
        return keys_at_second() > before

    keys = (f"new{n}" for n in count())
    # the nodes are no cluster, so `node` returns once the application is back at the first
    with second_node(app), node(app):
        ask_node(app, "POST", "/v1/drain")
        until("the application moves", is_counted_by_second)
        return "limited, and moves to the second"


@contextmanager
def node_without_share(app):
    """Runs a node whose seed is silent. Yields a function that runs the seed."""
    text, udp_ports = limits(app, METERED_LIMIT), [free_port(), free_port()]
    seeds = [f"127.0.0.1:{port}" for port in udp_ports]
    seed_ports = {"http": free_port(), "resp": free_port()}
    with member(app.directory, text, "first", app.daemon_ports, udp_ports[0], seeds):
        yield lambda: member(app.directory, text, "seed", seed_ports, udp_ports[1], seeds)


def billed(app, key):
    rows = ask_node(app, "GET", "/v1/usage/api")["usage"]
    return sum(row["used"] for row in rows if row["key"].removeprefix("user=") == key)


@situation("The node has no share, because it waits for its seeds.", ALLOWING)
def without_share(app):
    keys = []

    def attempt(number):
        keys.append(f"early{number}")
        denials = [is_denied(app.get(keys[-1])) for _ in range(6)]
        return "limited" if denials == [False] * 2 + [True] * 4 else f"denied: {denials}"

    with node_without_share(app) as seed:
        spend(app)
        result = best_of(3, attempt, "limited")
        assert request(app.daemon_ports["http"], "/readyz").status == 503
        if result != "limited" or app.integration.group == "stores":
            return result

        with seed():
            until("the node has joined", lambda: request(app.daemon_ports["http"], "/readyz").status == 200)
            until("both requests are billed", lambda: billed(app, keys[-1]) == 2)
            return "limited, and billed once it has joined"


@situation("The same, and you have chosen to deny.", DENYING)
def without_share_and_denying(app):
    with node_without_share(app):
        return outcome(app.get("early"))


def restart_under_a_request(app, key):
    config = ("--config", app.directory / "node.toml")
    with service(app.directory) as unit, ThreadPoolExecutor(1) as thread:
        with node(app, start=unit.start) as process:
            unit.stop(process)

        waiting = thread.submit(app.get, key)
        time.sleep(BETWEEN_PROCESSES)
        if waiting.done():
            return f"{outcome(waiting.result())} without a wait"

        with daemon(app.daemon_ports, None, None, config, start=unit.start):
            denials = [is_denied(waiting.result()), is_denied(app.get(key)), is_denied(app.get(key))]
    return "waits, and is counted once" if denials == [False, False, True] else f"denied: {denials}"


@situation("A request comes while systemd restarts the node.", ALLOWING)
def restart(app):
    return best_of(5, lambda number: restart_under_a_request(app, f"restart{number}"), "waits, and is counted once")


@situation("The node closes a kept connection just as a request arrives.")
def closed_connection(app):
    is_closing = threading.Event()

    def close_once():
        if is_closing.is_set():
            is_closing.clear()
            raise ConnectionAbortedError

    ports = {"http": free_port(), "resp": free_port()}
    with relay(app.daemon_ports["http"], ports["http"], close_once), node(app, ports):
        is_closing.set()
        result = is_limited(app)
    return "sent again, and counted once" if result == "limited" else result
