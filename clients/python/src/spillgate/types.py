"""The types of requests and answers; docs/http-api.md explains the members."""

from typing import Literal, NotRequired, TypedDict


class Rule(TypedDict):
    """A limit that the caller defines."""

    name: str
    rate: str
    burst: NotRequired[int]
    algorithm: NotRequired[str]
    accuracy: NotRequired[str]


class Check(TypedDict):
    limit: str | Rule
    key: str
    cost: NotRequired[int]
    wait_ms: NotRequired[int]
    priority: NotRequired[str]


class Decision(TypedDict):
    allowed: bool
    limit: str
    key: str
    cost: int
    capacity: int
    remaining: int
    retry_after_ms: int | None
    reset_after_ms: int
    delay_ms: int
    reason: str | None


class Counted(Decision):
    used: int


class Decisions(TypedDict):
    allowed: bool
    results: list[Decision]


class Refund(TypedDict):
    limit: str
    key: str
    refunded: int
    capacity: int
    remaining: int


Unavailable = Literal["allow", "deny", "error"]


class SpillgateError(Exception):
    """No daemon answered in time, or the daemon answered with an error."""

    def __init__(self, message: str, status: int | None = None) -> None:
        super().__init__(message)
        self.status = status
        """The status of the daemon's answer, or None if there was none."""

    @property
    def unavailable(self) -> bool:
        """Whether the daemon is gone, draining or joining. Otherwise a retry does not help."""
        return self.status is None or self.status >= 500
