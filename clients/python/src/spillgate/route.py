"""Where the requests of a client go. A test can replace that for all clients."""

from typing import NamedTuple

from .endpoint import Endpoint


class Route(NamedTuple):
    endpoints: list[Endpoint]
    timeout: float
    prefix: str


of_test: Route | None = None
"""During a test, all clients take this route. Their own prefix follows its prefix."""
