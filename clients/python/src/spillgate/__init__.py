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
    KeySet,
    KeySettings,
    KeysSet,
    LeaseOptions,
    LeaseRequest,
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
    "KeySet",
    "KeySettings",
    "KeysSet",
    "Lease",
    "LeaseOptions",
    "LeaseRequest",
    "Reason",
    "Refund",
    "Refused",
    "Rule",
    "Settings",
    "SpillgateError",
    "Usage",
]
