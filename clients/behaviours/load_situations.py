"""The situations of the manual's table in which parallel requests meet a process that does not run."""

import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from servers import free_port, relay, stop, until
from situations import (
    BY_ADDRESS,
    FLOOD,
    SHIPPED_WITH_SECOND,
    best_of,
    is_denied,
    node,
    second_node,
    situation,
)

# fewer than the workers of Puma and PHP-FPM, so that these can take more requests
FIRST_REQUESTS = 2
# A client needs about 0.2 s to notice a hang. One that waits for its timeout needs more than 1 s.
TIME_TO_NOTICE = 0.6
ONLY_THE_FIRST = "only the first ones pass uncounted"
# longer than the timeout of 1 s
PAUSE = 1.2
# The second one meets what a client does after the first, such as a probe.
PAUSES = 2


def send(threads, app, requests):
    """Begins requests for a key that has none left."""
    return [threads.submit(app.get, "spent") for _ in range(requests)]


def passed(requests):
    return sum(not is_denied(request.result()) for request in requests)


def has_returned(app, port):
    """Whether a package has returned to a node. Before that, it may already ask that node as a last resort."""
    app.get("spent")
    log = app.log.read_text(errors="replace")
    address = f"http://127.0.0.1:{app.ports[port]}"
    return log.rfind(f"spillgate is back at {address}") >= log.rfind(f"spillgate is unavailable at {address}")


def hang_under_requests(app):
    with node(app) as process, ThreadPoolExecutor(FIRST_REQUESTS + FLOOD) as threads:
        until("the application has returned to the first node", lambda: has_returned(app, "8470"))
        stop(process)
        first = send(threads, app, FIRST_REQUESTS)
        time.sleep(TIME_TO_NOTICE)
        later = send(threads, app, FLOOD)

        if not passed(first):
            return "no request has met the hang"
        return f"{passed(later)} of {FLOOD} later ones pass" if passed(later) else ONLY_THE_FIRST


@situation("The same, and more requests come while the first ones wait.", SHIPPED_WITH_SECOND)
def hanging_under_parallel_requests(app):
    with second_node(app):
        until("the application has returned to the second node", lambda: has_returned(app, "8480"))
        return best_of(5, lambda _: hang_under_requests(app), ONLY_THE_FIRST)


class Gate:
    """Holds what an application sends to its node."""

    def __init__(self):
        self.is_reached = False
        self._is_open = threading.Event()
        self.open()

    def open(self):
        self._is_open.set()

    def close(self):
        self._is_open.clear()
        self.is_reached = False

    def go_through(self):
        self.is_reached = True
        self._is_open.wait()


def pause_during_checks(app, gate, threads):
    """Stops the application while its checks are under way. The node responds at once. Returns the requests."""
    requests = []

    def is_under_way_or_over():
        return gate.is_reached or all(request.done() for request in requests)

    try:
        for _ in range(PAUSES):
            gate.close()
            app.send_signal(signal.SIGCONT)
            requests += send(threads, app, FLOOD)
            until("a check is under way", is_under_way_or_over)

            app.send_signal(signal.SIGSTOP)
            gate.open()
            time.sleep(PAUSE)
    finally:
        gate.open()
        app.send_signal(signal.SIGCONT)
    return requests


def starve(app):
    gate = Gate()
    ports = {"http": free_port(), "resp": free_port()}
    with (
        relay(app.daemon_ports["http"], ports["http"], gate.go_through),
        node(app, ports),
        ThreadPoolExecutor(PAUSES * FLOOD) as threads,
    ):
        uncounted = passed(pause_during_checks(app, gate, threads))
        # a client may have left the node meanwhile
        uncounted += passed(send(threads, app, FLOOD))
    return f"{uncounted} requests pass uncounted" if uncounted else "limited"


@situation("The application is short of CPU time, and its checks outlast the timeout.", BY_ADDRESS)
def short_of_cpu_time(app):
    return best_of(3, lambda _: starve(app), "limited")
