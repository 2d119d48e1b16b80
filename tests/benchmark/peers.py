"""A cluster compared with HAProxy's `peers`, which also share their counts without a store.

HAProxy's peers overwrite each other's counts in a common table. So each peer counts in its own, and adds all tables up.
"""

import contextlib
import http.client
import socket
import time
import uuid
from collections.abc import Iterator
from dataclasses import dataclass, field
from statistics import median, quantiles

from fleet import Fleet, limit
from host import MeasurementError, Server, Setup, free_port, run
from page import number, table

NODES, LIMIT = 3, 100
# requests for one key
SERIES, BURST = 300, 450
BURSTS_IN_A_ROUND = 3
# seconds after each request of a series
PAUSE = 0.005
ACCURACIES = ("bounded", "strict")


@dataclass
class Cluster:
    """Where to ask a cluster, and what was measured there."""

    name: str
    ports: list[int]
    rule: str
    series: list[int] = field(default_factory=list)
    bursts: list[int] = field(default_factory=list)
    request_millis: list[float] = field(default_factory=list)
    burst_millis: list[float] = field(default_factory=list)

    def request_for_new_key(self) -> bytes:
        return f"GET /v1/allow/{self.rule} HTTP/1.1\r\nhost: localhost\r\nx-key: {uuid.uuid4().hex}\r\n\r\n".encode()


def spillgate_settings(accuracy: str) -> str:
    rule = f'[[rule]]\nname = "{accuracy}"\nlimits = [{{ limit = "{accuracy}", key = ["header:x-key"] }}]\n'
    return limit(accuracy, f"{LIMIT}/h", f'accuracy = "{accuracy}"') + rule


def haproxy_settings(own: int, port: int, peer_ports: list[int]) -> str:
    lines = ["global", f"localpeer n{own}", "nbthread 1", f"maxconn {BURST}", "peers all"]
    lines += [f"peer n{peer} 127.0.0.1:{peer_port}" for peer, peer_port in enumerate(peer_ports)]
    lines += [f"table t{peer} type string len 40 size 100k expire 1h store gpc0" for peer in range(NODES)]

    lines += ["frontend web", "mode http", "timeout client 30s", f"bind 127.0.0.1:{port}"]
    actions = [
        f"track-sc0 hdr(x-key) table all/t{own}",
        "set-var(txn.used) int(0)",
        *(f"set-var(txn.used) hdr(x-key),table_gpc0(all/t{peer}),add(txn.used)" for peer in range(NODES)),
        f"return status 429 if {{ var(txn.used) -m int ge {LIMIT} }}",
        "sc-inc-gpc0(0)",
        "return status 200",
    ]
    return "\n".join([*lines, *(f"http-request {action}" for action in actions), ""])


def is_allowed(connection: socket.socket) -> bool:
    """Reads one response."""
    with http.client.HTTPResponse(connection) as response:
        response.begin()
        response.read()

    if response.status not in (200, 429):
        raise MeasurementError(f"port {connection.getpeername()[1]} responds with {response.status}")
    return response.status == 200


def ask(connection: socket.socket, request: bytes) -> bool:
    connection.sendall(request)
    return is_allowed(connection)


@contextlib.contextmanager
def connected(cluster: Cluster, count: int) -> Iterator[list[socket.socket]]:
    """Connections to the nodes in turn. Each has had a response, so its node has accepted it."""
    with contextlib.ExitStack() as stack:
        connections = []
        for turn in range(count):
            address = ("127.0.0.1", cluster.ports[turn % NODES])
            connections.append(stack.enter_context(socket.create_connection(address, timeout=30)))
            ask(connections[-1], cluster.request_for_new_key())

        yield connections


def shares_counts(cluster: Cluster) -> bool:
    """Whether all nodes deny a key, whichever of them it was used up at."""
    with connected(cluster, NODES) as connections:
        requests = [cluster.request_for_new_key() for _ in connections]
        for connection, request in zip(connections, requests, strict=True):
            for _ in range(2 * LIMIT):
                ask(connection, request)

        return not any(ask(connection, request) for request in requests for connection in connections)


def start_haproxy(fleet: Fleet) -> Cluster:
    """Starts peers that end with the fleet, and waits until each hears all others."""
    cluster = Cluster("HAProxy", [free_port() for _ in range(NODES)], "any")
    peer_ports = [free_port() for _ in range(NODES)]
    for own, port in enumerate(cluster.ports):
        file = fleet.directory / f"haproxy-{own}.cfg"
        file.write_text(haproxy_settings(own, port, peer_ports))
        server = fleet.stack.enter_context(Server(["haproxy", "-db", "-f", file], None))
        server.wait_for_port(port)

    server.wait_until(lambda: shares_counts(cluster))
    return cluster


def send_series(cluster: Cluster) -> None:
    request, allowed = cluster.request_for_new_key(), 0
    with connected(cluster, NODES) as connections:
        for turn in range(SERIES):
            begun = time.perf_counter()
            allowed += ask(connections[turn % NODES], request)
            cluster.request_millis.append((time.perf_counter() - begun) * 1000)
            time.sleep(PAUSE)

    cluster.series.append(allowed)


def send_bursts(cluster: Cluster) -> None:
    with connected(cluster, BURST) as connections:
        for _ in range(BURSTS_IN_A_ROUND):
            # so that no burst meets the gossip of earlier requests
            time.sleep(0.2)
            request, begun = cluster.request_for_new_key(), time.perf_counter()
            for connection in connections:
                connection.sendall(request)

            cluster.bursts.append(sum(map(is_allowed, connections)))
            cluster.burst_millis.append((time.perf_counter() - begun) * 1000)


def span(counts: list[int]) -> str:
    return f"{min(counts)} to {max(counts)}" if min(counts) < max(counts) else str(counts[0])


def column(cluster: Cluster) -> dict[str, str]:
    return {
        "one after another: allowed": span(cluster.series),
        "in a burst: allowed": span(cluster.bursts),
        "in a burst: allowed, median": f"{median(cluster.bursts):.0f}",
        "one request: median, ms": number(median(cluster.request_millis)),
        "one request: 99 %, ms": number(quantiles(cluster.request_millis, n=100)[-1]),
        "a whole burst: median, ms": number(median(cluster.burst_millis)),
    }


def measure(setup: Setup) -> str:
    version = run(["haproxy", "-v"]).split()[2].split("-")[0]
    with Fleet(setup, "".join(map(spillgate_settings, ACCURACIES))) as fleet:
        fleet.add(NODES)
        ports = [node.http for node in fleet.nodes]
        clusters = [Cluster(f"spillgate, `{accuracy}`", ports, accuracy) for accuracy in ACCURACIES]
        clusters.append(start_haproxy(fleet))

        for _ in range(setup.rounds):
            for cluster in clusters:
                send_series(cluster)
                send_bursts(cluster)

    columns = list(map(column, clusters))
    heads = [f"limit of {LIMIT}", *(cluster.name for cluster in clusters)]
    rows = [[name, *(cells[name] for cells in columns)] for name in columns[0]]
    return f"{table(heads, rows)}\n\nMeasured with HAProxy {version}."
