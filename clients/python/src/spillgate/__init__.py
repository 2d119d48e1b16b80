"""A client of the rate limiter spillgate."""

from .aio import AsyncClient
from .client import Client
from .types import Check, Counted, Decision, Decisions, Refund, Rule, SpillgateError

__all__ = ["AsyncClient", "Check", "Client", "Counted", "Decision", "Decisions", "Refund", "Rule", "SpillgateError"]
