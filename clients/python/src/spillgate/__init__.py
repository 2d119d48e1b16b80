"""A client of the rate limiter spillgate."""

from .aio import AsyncClient
from .aio_lease import AsyncLease
from .client import Client
from .lease import Lease
from .types import (
    Ban,
    BanRule,
    Check,
    Counted,
    Decision,
    Decisions,
    Key,
    KeySet,
    KeySettings,
    KeysSet,
    LeaseOptions,
    LeaseRequest,
    NewKeySettings,
    Reason,
    Refund,
    Refused,
    Rule,
    Settings,
    SpillgateError,
    Usage,
)

__all__ = [
    "AsyncClient",
    "AsyncLease",
    "Ban",
    "BanRule",
    "Check",
    "Client",
    "Counted",
    "Decision",
    "Decisions",
    "Key",
    "KeySet",
    "KeySettings",
    "KeysSet",
    "Lease",
    "LeaseOptions",
    "LeaseRequest",
    "NewKeySettings",
    "Reason",
    "Refund",
    "Refused",
    "Rule",
    "Settings",
    "SpillgateError",
    "Usage",
]
