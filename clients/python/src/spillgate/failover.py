"""Decides which node gets a call next, for both clients."""

from collections.abc import Callable

from .calls import Call
from .connection import UnsentError
from .nodes import Node, in_order
from .response import Response
from .types import SpillgateError


class Failover:
    """The way of one call through the nodes. It ends at the first node that may have taken the call."""

    def __init__(self, nodes: list[Node], call: Call) -> None:
        self.node, *self._others = in_order(nodes, call.node, call.avoided)
        self._call = call
        self._has_choice = len(nodes) > 1
        self._rejection: Response | None = None
        """The response of a node that was skipped, because it rejects the token."""

    def run(self, send: Callable[[Node, Call], Response]) -> Response:
        """Send the call to one node after another, in a thread that may block."""
        while True:
            try:
                if response := self.result(send(self.node, self._call)):
                    return response
            except OSError as error:
                self.fail(error)

    def result(self, response: Response) -> Response | None:
        """Take the response of `node`. Return it, or None if there is a new `node` to ask."""
        node = self.node
        if response.closes and self._others:  # A node that is about to stop still decides.
            node.probe_if_due()

        if response.status == 401 and node.index:
            # The node does not count as down, because each call must learn of the rejection.
            node.note_rejected_token()
            self._rejection = response
            self._go_on(response.error())
        elif response.status >= 500:
            self._leave(f"status {response.status}", is_silent=not response.is_untaken)
            self._go_on(response.error())
        else:
            return response._replace(node=node.index) if node.index else response
        return None

    def fail(self, cause: OSError) -> None:
        """Take note that `node` has not responded. Raise the call's error, unless there is a new `node` to ask."""
        self._leave(repr(cause), is_silent=True)

        error = SpillgateError(f"no answer from spillgate at {self.node.endpoint.name}: {cause!r}")
        error._may_be_taken = not isinstance(cause, UnsentError)
        error.__cause__ = cause.__cause__ or cause
        self._go_on(error)

    def _leave(self, cause: str, *, is_silent: bool) -> None:
        if self._has_choice:
            self.node.set_down(cause)
            self.node.is_silent = is_silent

    def _go_on(self, error: SpillgateError) -> None:
        if self._others and not error._may_be_taken:
            self.node = self._others.pop(0)
            return
        if not (self._rejection and error.unavailable):
            raise error

        # This is no outage. Otherwise a wrong token would switch the limits off.
        rejected = self._rejection.error()
        rejected._may_be_taken = error._may_be_taken
        raise rejected from error
