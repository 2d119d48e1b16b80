"""Goes on ending the leases whose first attempt got no response."""

import atexit
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Generator
from functools import cache
from multiprocessing.util import Finalize
from typing import Any, NamedTuple
from weakref import WeakSet

from .calls import Call
from .settlement import Settlement
from .sharing import LANE_MAX
from .types import SpillgateError

CLOSING_WAIT = 2
"""How many seconds a client that closes, or a process that exits, waits for its retries."""

Steps = Generator[Call | float, Any, None]
"""Yields calls to make, and seconds to pause."""


class Retry(NamedTuple):
    steps: Steps
    send: Callable[[Call], Any]
    settlement: Settlement


class Retries:
    """The retries of one client. A few threads take turns with them. They serve asyncio too, whose loop may end."""

    def __init__(self) -> None:
        self._process = os.getpid()
        self._changed = threading.Condition()
        self._open: dict[Retry, None] = {}
        """The retries that are neither completed nor given up, in the order of their arrival."""
        self._queue = deque[Retry]()
        self._threads = 0

    def add(self, retry: Retry) -> None:
        _finish_with_worker(os.getpid())
        with self._changed:
            _all.add(self)
            self._open[retry] = None
            self._queue.append(retry)
            if self._threads == LANE_MAX:
                return

            try:
                threading.Thread(target=self._work, name="spillgate lease", daemon=True).start()
                self._threads += 1
            except RuntimeError as error:  # The process can start no more threads.
                if not self._threads:
                    self._end(self._queue.pop(), error)

    def close(self, deadline: float) -> None:
        """Wait for the retries, and report those that are left at the `deadline`. They go on."""
        self._wait(deadline, lambda retry: retry.settlement.set_overdue())

    def finish(self, deadline: float) -> None:
        """Wait for the retries, and give up those that are left at the `deadline`."""
        self._wait(deadline, lambda retry: self._end(retry, "no node has responded before the process exited"))

    def _wait(self, deadline: float, on_left: Callable[[Retry], None]) -> None:
        """Each retry is waited for only once. A forked child has none."""
        if self._process != os.getpid():
            return

        def are_all_overdue() -> bool:
            return all(retry.settlement.is_overdue for retry in self._open)

        with self._changed:
            try:
                self._changed.wait_for(are_all_overdue, deadline - time.monotonic())
            finally:
                for retry in list(self._open):
                    on_left(retry)

    def _work(self) -> None:
        while retry := self._next():
            try:
                pause = self._attempt(retry)
            except StopIteration:
                self._end(retry)
            except Exception as error:
                self._end(retry, error)
            else:
                time.sleep(pause)
                self._queue.append(retry)

    def _next(self) -> Retry | None:
        """Return the retry whose turn it is. Without one, the thread must end."""
        with self._changed:
            while self._queue:
                if (retry := self._queue.popleft()) in self._open:
                    return retry
            self._threads -= 1
            return None

    def _attempt(self, retry: Retry) -> float:
        """Make the calls up to the next pause, and return its seconds."""
        step = next(retry.steps)
        while isinstance(step, Call):
            try:
                result = retry.send(step)
            except SpillgateError as error:
                result = error

            if retry not in self._open:
                raise StopIteration
            step = retry.steps.throw(result) if isinstance(result, SpillgateError) else retry.steps.send(result)
        return step

    def _end(self, retry: Retry, failure: object = None) -> None:
        with self._changed:
            if retry not in self._open:
                return

            del self._open[retry]
            if failure is None:
                retry.settlement.complete()
            else:
                retry.settlement.give_up(failure)
            self._changed.notify_all()


_all = WeakSet[Retries]()


@atexit.register
def _finish_all() -> None:
    deadline = time.monotonic() + CLOSING_WAIT
    for retries in list(_all):
        retries.finish(deadline)


@cache
def _finish_with_worker(_process: int) -> None:
    """A forked worker of `multiprocessing` skips `atexit`, and runs only the finalizers that it has added itself."""
    Finalize(None, _finish_all, exitpriority=20)  # Queues close at 10, and one may carry the log.
