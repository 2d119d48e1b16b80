"""Clusters, such as two nodes that are far apart, of which the application asks the near one."""

import os
import selectors
import socket
import subprocess
import threading
import time
from collections import deque
from contextlib import ExitStack, contextmanager

from servers import daemon, free_port, request, until

ROUND_TRIP = 0.22


def forward(ends, ports, stopped):
    """Delays each datagram that arrives at one of the two sockets, and sends it from the other to the first's port."""
    in_transit = deque()
    with selectors.DefaultSelector() as selector:
        for index, end in enumerate(ends):
            selector.register(end, selectors.EVENT_READ, index)
        while not stopped.is_set():
            for ready, _ in selector.select(in_transit[0][0] - time.monotonic() if in_transit else 0.05):
                in_transit.append((time.monotonic() + ROUND_TRIP / 2, ready.data, ready.fileobj.recv(65536)))
            while in_transit and in_transit[0][0] <= time.monotonic():
                _, index, data = in_transit.popleft()
                ends[1 - index].sendto(data, ("127.0.0.1", ports[index]))


@contextmanager
def slow_link(ports):
    """Yields the addresses at which the nodes on these two UDP ports reach each other."""
    stopped = threading.Event()
    with socket.socket(type=socket.SOCK_DGRAM) as one, socket.socket(type=socket.SOCK_DGRAM) as other:
        for end in (one, other):
            end.bind(("127.0.0.1", 0))
        thread = threading.Thread(target=forward, args=((one, other), ports, stopped))
        thread.start()
        try:
            yield [f"127.0.0.1:{end.getsockname()[1]}" for end in (one, other)]
        finally:
            stopped.set()
            thread.join()


def member(directory, limits, name, ports, udp_port, seeds, more=""):
    """Runs one node of a cluster. `more` are lines for `[cluster]`."""
    secret = directory / "secret"
    if not secret.exists():
        secret.touch(0o600)
        secret.write_bytes(subprocess.check_output([os.environ["SPILLGATE"], "secret"]))

    own = f"listen = '127.0.0.1:{udp_port}'\nsecret_file = 'secret'\nseeds = {seeds}\n{more}"
    config = directory / f"{name}.toml"
    config.write_text(f"{limits}[node]\nid = '{name}'\n[cluster]\n{own}\n")
    return daemon(ports, None, None, ("--config", config))


@contextmanager
def cluster(directory, limits, nodes, udp_ports, addresses, more=""):
    """Runs `nodes`, which has the ports of each by its name, until all are ready. `more` are lines for `[cluster]`."""
    with ExitStack() as stack:
        for (name, ports), udp_port, address in zip(nodes.items(), udp_ports, addresses, strict=True):
            seeds = [other for other in addresses if other != address]
            own = f"advertise = '{address}'\n{more}"
            stack.enter_context(member(directory, limits, name, ports, udp_port, seeds, own))
        until("all nodes are ready", lambda: all(request(p["http"], "/readyz").status == 200 for p in nodes.values()))
        yield


@contextmanager
def far_nodes(app, limit):
    """Runs the nodes with these lines for the limit `api`, until both are ready. Yields the far node's HTTP port."""
    limits = (app.directory / "spillgate.toml").read_text().replace('rate = "60/m"', limit)
    nodes = {"near": app.daemon_ports, "far": {"http": free_port(), "resp": free_port()}}
    udp_ports = [free_port(), free_port()]
    with slow_link(udp_ports) as addresses, cluster(app.directory, limits, nodes, udp_ports, addresses):
        yield nodes["far"]["http"]
