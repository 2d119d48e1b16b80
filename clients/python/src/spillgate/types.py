"""The types of requests and responses; docs/reference/http-api.md explains the fields."""

from datetime import datetime
from typing import Literal, NotRequired, TypedDict, cast

from .headers import of_denials

Key = str | int | float
"""Who is counted. A number is the same key as its text."""

BanRule = TypedDict("BanRule", {"after": int, "for": str})
"""Bans a key for a time like `15m` after so many denials."""

Reason = Literal["over_limit", "banned", "too_large", "unconfirmed", "partition", "unavailable"] | str
"""Why a request was denied. A later daemon may have more reasons."""

Accuracy = Literal["strict", "bounded", "gossip"]
"""How exactly the nodes of a cluster keep a limit together."""


class Rule(TypedDict):
    """A limit that the caller defines."""

    name: str
    rate: str
    burst: NotRequired[int]
    algorithm: NotRequired[str]
    accuracy: NotRequired[str]
    timezone: NotRequired[str]
    starts: NotRequired[str | datetime]
    ban: NotRequired[BanRule]


class Check(TypedDict):
    limit: str | Rule
    key: Key
    cost: NotRequired[int]
    wait_ms: NotRequired[int]
    priority: NotRequired[str]
    plan: NotRequired[str | None]


class LeaseOptions(TypedDict, total=False):
    cost: int
    wait_ms: int
    priority: str
    plan: str | None
    ttl_ms: int
    holder: str
    on_expiry: Literal["keep", "refund"]
    idempotency_key: str | None


class LeaseRequest(LeaseOptions):
    limit: str | Rule
    key: Key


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
    reason: Reason | None
    dry_run: NotRequired[bool]
    window_ms: NotRequired[int]
    taken: NotRequired[bool]


class Checked(Decision):
    headers: dict[str, str]
    """`ratelimit`, `ratelimit-policy` and `retry-after`, as far as the decision has them, for your own response."""


class Counted(Decision):
    used: int
    counted: NotRequired[bool]


class Decisions(TypedDict):
    allowed: bool
    results: list[Decision]
    headers: dict[str, str]
    """As in `Checked`, for the whole batch."""


class Refund(TypedDict):
    limit: str
    key: str
    refunded: int
    capacity: int
    remaining: int


class Usage(TypedDict):
    limit: str
    key: str
    plan: str | None
    rate: str
    capacity: int
    used: int
    resets_at: str | None
    banned_until: str | None


PlanUsage = TypedDict("PlanUsage", {"plan": str | None, "from": str, "used": int})
"""What a key has used in one period while it had one plan."""


class UsageRow(TypedDict):
    """What a key has used in one period of a metered limit; docs/reference/routes.md explains the fields."""

    key: str
    plan: str | None
    starts_at: str
    ends_at: str
    used: int
    capacity: int | None
    extra: int
    final: bool
    included: NotRequired[int | None]
    """The tokens that are no overage, or None if they are unlimited. An older node lacks this and the next two."""
    overage: NotRequired[int]
    plans: NotRequired[list[PlanUsage]]


class UsageQuery(TypedDict, total=False):
    """Which rows `list_usage` returns. The node reads all keys for each page that has a `sort`."""

    period: Literal["current", "previous", "all"]
    min_percent: float
    ended_after: str | datetime
    ended_before: str | datetime
    sort: Literal["key", "used", "percent"]
    allow_expired: bool


class NewUsage(TypedDict):
    """The least that a key has used in its running period."""

    key: Key
    used: int
    plan: NotRequired[str | None]


class UsageRaised(TypedDict):
    raised: int
    unchanged: int


class ChangeWarning(TypedDict):
    """What a change has done that may not be meant."""

    type: str
    detail: str
    index: NotRequired[int]
    items: NotRequired[int]


class _Rate(TypedDict, total=False):
    plan: str
    rate: str
    burst: int
    concurrency: int


_From = TypedDict("_From", {"from": str})
_NewFrom = TypedDict("_NewFrom", {"from": str | datetime})


class ScheduledChange(_Rate, _From):
    """The plan, or the rate, that a key gets `from` a later time. Without either, it then has the limit's own rate."""


class NewScheduledChange(_Rate, _NewFrom):
    """A scheduled change, as a request takes it."""


class _Terms(_Rate, total=False):
    timezone: str


class Settings(_Terms, total=False):
    """The settings of one key; docs/reference/routes.md explains them."""

    starts: str | datetime
    expires_at: str | datetime
    scheduled: ScheduledChange | NewScheduledChange


class CustomerChanges(TypedDict, total=False):
    """The settings that `update_customer` changes. None removes one."""

    plan: str | None
    timezone: str | None
    starts: str | datetime | None
    """`now` ends the running period."""
    expires_at: str | datetime | None
    from_: str | datetime | None
    """When the plan or the rate takes effect: a time, or `period-end`. None means at once."""


class SettingChanges(CustomerChanges, total=False):
    """The settings that `update_key` changes. None removes one."""

    rate: str | None
    burst: int | None
    concurrency: int | None
    scheduled: ScheduledChange | NewScheduledChange | None


class NewKeySettings(Settings):
    """A key with its settings, as `set_keys` takes them."""

    key: Key


class KeySettings(_Terms):
    """A key with its settings, as the daemon returns them."""

    key: str
    starts: NotRequired[str]
    expires_at: NotRequired[str]
    scheduled: NotRequired[ScheduledChange]


class KeySet(KeySettings):
    persistent: bool
    warnings: NotRequired[list[ChangeWarning]]


class KeysSet(TypedDict):
    set: int
    new: int
    room: int
    persistent: NotRequired[bool]
    temporary: NotRequired[list[str]]
    warnings: NotRequired[list[ChangeWarning]]


class CustomerLimit(TypedDict):
    """What a customer has under one limit, at all nodes."""

    limit: str
    plan: str | None
    rate: str
    capacity: int | None
    used: int
    remaining: int | None
    included: int | None
    resets_at: str | None


class Customer(TypedDict):
    """A key under all limits that have plans; docs/reference/routes.md explains the fields."""

    key: str
    plan: str | None
    timezone: str | None
    starts: str | None
    expires_at: str | None
    scheduled: ScheduledChange | None
    limits: list[CustomerLimit]


class CustomerSet(Customer):
    persistent: bool
    warnings: NotRequired[list[ChangeWarning]]


class Ban(TypedDict):
    limit: str
    inline: bool
    key: str
    until: str
    ends_in_ms: int


Unavailable = Literal["allow", "deny", "error", "local"]


class SpillgateError(Exception):
    """No daemon responded in time, or the daemon responded with an error."""

    _may_be_taken = False
    """Whether a node may have carried the request out all the same."""

    def __init__(self, message: str, status: int | None = None, problem: str | None = None) -> None:
        super().__init__(message)
        self.status = status
        """The status of the daemon's response, or None if there was none."""
        self.problem = problem
        """The kind of the error in the daemon's response, like `unknown-limit`."""

    @property
    def unavailable(self) -> bool:
        """Whether the daemon is gone, or can't decide at present. Otherwise a retry does not help."""
        return self.status is None or self.status >= 500


class Refused(Exception):
    """A lease was not granted."""

    def __init__(self, decision: Decision, headers: dict[str, str] | None = None) -> None:
        super().__init__(decision, headers)
        self.decision = decision

        if headers is None:
            headers = cast(Checked, decision).get("headers", {})
        self.headers = headers | of_denials([decision["retry_after_ms"]])
        """The headers for a response with status 429."""

    def __str__(self) -> str:
        return f"the limit {self.decision['limit']} refused the request: {self.decision['reason']}"

    def __repr__(self) -> str:
        """Leave out the key, which may be a credential. asyncio logs this for a task that has failed."""
        return f"Refused({str(self)!r})"
