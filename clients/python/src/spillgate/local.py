"""Counts in the process while no node responds. Nothing of that is sent afterwards."""

import math
import threading
import time
from collections import Counter, OrderedDict
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from .calls import Call, cost_of, fitting
from .counts import Count, Report
from .policy import Policy, defined, is_on_concurrency, reported, widened, window_of
from .windows import CAPACITY_MAX

T = TypeVar("T")
D = TypeVar("D")
Asked = Mapping[str, Any]
"""The content of a check, a charge, a refund or a reset."""
Verdict = dict[str, Any]
"""What the process changes in a decision that allows the request."""

ENTRIES_MAX = 50_000
DENIALS_MAX = 4
"""How many denials of one key are remembered, for different costs, plans and priorities."""
REPEAT_TIME = 600
"""For how many seconds a check with an idempotency key counts once, as at a node."""


class Recent(Generic[T]):
    """A map of bounded size. It forgets the entry that has not been used for the longest time."""

    def __init__(self) -> None:
        self.entries = OrderedDict[Hashable, T]()

    def get(self, key: Hashable, default: D) -> T | D:
        if key in self.entries:
            self.entries.move_to_end(key)
        return self.entries.get(key, default)

    def set(self, key: Hashable, value: T) -> None:
        self.entries[key] = value
        self.entries.move_to_end(key)
        if len(self.entries) > ENTRIES_MAX:
            self.entries.popitem(last=False)


@dataclass(slots=True)
class Denial:
    terms: Hashable
    cost: int
    """The lowest cost that is denied."""
    until: float
    reason: str
    capacity: int
    used: int


class Local:
    """Has only the hashes of keys, so that a long key takes no more room than a short one."""

    def __init__(self) -> None:
        self._limits = Recent[tuple[Policy | None, bool]]()
        """The largest policy of each limit, and whether the limit is a dry run."""
        self._concurrencies = Recent[int]()
        """The largest number of slots of each limit on concurrency, or 0 if that is unknown."""
        self._denials = Recent[list[Denial]]()
        self._reports = Recent[Report]()
        self._counts = Recent[Count]()
        """The counts of the keys without a report."""
        self._idempotency_keys = Recent[bool]()
        self._grants = Recent[float]()
        """The allowed checks with an idempotency key, and until when they count once."""
        self.begin()

    def begin(self) -> None:
        """Make what a forked child can't inherit. Another thread may have held the lock during the fork."""
        self.lock = threading.RLock()
        self._slots = Counter[Hashable]()
        """The slots that the middlewares of this process hold for each key."""

    def observe(self, call: Call, content: Any, head: bytes) -> None:
        """Learn from a node's response."""
        if call.path == "/v1/leases":
            self._learn_of_lease(call.content or {}, content, head)
            return
        if call.path == "/v1/charge":
            with self.lock:
                self._note_report(call.content or {}, content, window_of(content, head))
            return
        if not call.is_check:
            self.carry_out(call)
            return

        asked = call.content or {}
        with self.lock:
            for check, decision in zip(asked.get("checks", [asked]), content.get("results", [content]), strict=False):
                self._learn(check, decision, head)

    def carry_out(self, call: Call) -> None:
        """Apply a charge, a refund or a reset, unless it is a retry."""
        if not call.content or call.path not in ("/v1/charge", "/v1/refund", "/v1/reset"):
            return

        with self.lock:
            if call.idempotency_key is not None:
                if self._idempotency_keys.get(hash(call.idempotency_key), False):
                    return
                self._idempotency_keys.set(hash(call.idempotency_key), True)

            if call.path == "/v1/charge":
                self.decide(call.content, counts_denial=True)
                return

            if call.path == "/v1/reset" or not self._ban(call.content):
                self.forget(call.content)
            self._lower(call.content, math.inf if call.path == "/v1/reset" else cost_of(call.content))

    def ban(self, check: Asked, ms: int) -> None:
        """Remember a ban that this client has set, in place of the key's other denials."""
        with self.lock:
            self._denials.set(_id(check), [Denial(None, 0, time.monotonic() + ms / 1000, "banned", 0, 0)])

    def forget(self, check: Asked) -> None:
        """Forget the denials of a key."""
        with self.lock:
            self._denials.entries.pop(_id(check), None)

    def decide(self, check: Asked, *, counts_denial: bool = False) -> Verdict:
        """Decide a check. With `counts_denial`, its cost is taken in any case."""
        cost = cost_of(check)
        with self.lock:
            seen, is_dry_run = self._limits.get(_name(check), (None, False))
            denial = self._denial(check)
            if denial and (not is_dry_run or denial.reason == "banned"):
                return _repeated(denial, cost, counts_denial)

            report = self._report(check)
            policy = _policy(check, report) or seen
            if not policy or is_dry_run or policy.capacity >= CAPACITY_MAX:
                return {"used": cost} if counts_denial else {}

            stored: Count = report if report else self._counts.get(_id(check), Count(0, 0))
            count = stored.refilled(policy)
            allowed = count.used + cost <= policy.capacity
            if cost > 0 and (allowed or counts_denial):
                count.used += cost
                if report:
                    report.take(count, cost)
                else:
                    self._counts.set(_id(check), count)
            return count.described(policy, cost, allowed) | ({"used": math.ceil(count.used)} if counts_denial else {})

    def decide_batch(self, checks: Sequence[Asked], mode: str, idempotency_key: str | None) -> list[Verdict]:
        """A check that the process has allowed under the same idempotency key is allowed again, and takes nothing."""
        if idempotency_key in (None, ""):
            return self._decide_all(checks, mode)

        now = time.monotonic()
        ids = [hash((str(idempotency_key), i, _id(check), cost_of(check))) for i, check in enumerate(checks)]
        with self.lock:
            repeats = {i for i, grant in enumerate(ids) if now < self._grants.get(grant, 0)}
            asked = [{**check, "cost": 0} if i in repeats else check for i, check in enumerate(checks)]
            verdicts = self._decide_all(asked, mode)

            for i, verdict in enumerate(verdicts):
                if i in repeats:
                    verdict.update(allowed=True, reason="unavailable", retry_after_ms=0)
                elif verdict.get("allowed"):
                    self._grants.set(ids[i], now + REPEAT_TIME)
            return verdicts

    def _decide_all(self, checks: Sequence[Asked], mode: str) -> list[Verdict]:
        with self.lock:
            verdicts = [self.decide(check) for check in checks]
            if mode != "all" or all(verdict.get("allowed", True) for verdict in verdicts):
                return verdicts

            for check, verdict in zip(checks, verdicts, strict=True):
                if verdict.get("allowed"):
                    self._lower(check, cost_of(check))
            return [verdict | {"allowed": False} for verdict in verdicts]

    def has_slots(self, lease: Asked) -> bool:
        """Return whether a node has shown the limit to be one on concurrency."""
        return _name(lease) in self._concurrencies.entries

    def take_slot(self, lease: Asked) -> Verdict:
        """Decide a request for a slot, and hold the slot if it is allowed."""
        cost = cost_of(lease)
        with self.lock:
            _, is_dry_run = self._limits.get(_name(lease), (None, False))
            denial = self._denial(lease)
            # A slot that was taken may be free by now, unless the key can never get it.
            if denial and (denial.reason == "banned" or (denial.until == math.inf and not is_dry_run)):
                return _repeated(denial, cost, counts_denial=False)

            capacity = self._concurrencies.get(_name(lease), 0)
            allowed = is_dry_run or not capacity or self._slots[_id(lease)] + cost <= capacity
            if allowed:
                self.hold_slot(lease)

            remaining = max(capacity - self._slots[_id(lease)], 0)
            wait = 0 if allowed else 1000
            return {"allowed": allowed, "capacity": capacity, "remaining": remaining, "retry_after_ms": wait}

    def hold_slot(self, lease: Asked) -> None:
        with self.lock:
            self._slots[_id(lease)] += cost_of(lease)

    def free_slot(self, lease: Asked) -> None:
        key = _id(lease)
        with self.lock:
            self._slots[key] -= cost_of(lease)
            if self._slots[key] <= 0:
                del self._slots[key]

    def settle(self, lease: Asked, estimate: int, cost: int) -> None:
        """Replace an estimate that the process has counted."""
        with self.lock:
            self._lower(lease, estimate - cost)

    def _learn_of_lease(self, lease: Asked, decision: Any, head: bytes) -> None:
        with self.lock:
            self._learn(lease, decision, head)
            if decision["allowed"] and (report := self._report(lease)):
                report.used = max(report.used - decision["cost"], 0)  # The estimate may be refunded.

            if is_on_concurrency(head):
                known, capacity = self._concurrencies.get(_name(lease), 0), decision["capacity"]
                self._concurrencies.set(_name(lease), max(known, capacity if capacity < CAPACITY_MAX else 0))
            elif self._limits.entries[_name(lease)][0]:
                self._concurrencies.entries.pop(_name(lease), None)

    def _learn(self, check: Asked, decision: Any, head: bytes) -> None:
        allowed, reason, capacity = decision["allowed"], decision["reason"], decision["capacity"]
        is_dry_run = decision.get("dry_run", False)
        name = _name(check)
        known, _ = self._limits.get(name, (None, False))
        window = window_of(decision, head)
        self._limits.set(name, (widened(known, capacity, window), is_dry_run))
        # The headers of a batch don't describe each of its keys.
        self._note_report(check, decision, window or (known.window if known else 0))
        if capacity == 0 and reason != "banned" and defined(check["limit"]):
            return  # Stores ask under such a rule for keys that are within their limit too.

        wait = decision["retry_after_ms"]
        is_empty_peek = allowed and not is_dry_run and wait != 0
        if is_empty_peek or (not allowed and reason in ("over_limit", "banned")):
            until = math.inf if wait is None else time.monotonic() + wait / 1000
            cost = 0 if reason == "banned" else 1 if allowed else decision["cost"]
            new = Denial(_terms(check), cost, until, reason or "over_limit", capacity, decision.get("used", capacity))
            others = [old for old in self._denials.get(_id(check), []) if (old.terms, old.cost) != (new.terms, cost)]
            self._denials.set(_id(check), [new, *others][:DENIALS_MAX])
        elif allowed and self._denial(check):
            self.forget(check)

    def _note_report(self, check: Asked, decision: Any, window: float) -> None:
        capacity = decision["capacity"]
        if not (window and capacity) or decision["reason"] in ("banned", "unavailable") or decision.get("dry_run"):
            return

        used = max(decision.get("used", 0), capacity - decision["remaining"])
        policy = reported(check["limit"], capacity, window)
        self._reports.set(_id(check), Report.of(used, decision["reset_after_ms"], policy, check.get("plan")))

    def _lower(self, check: Asked, cost: float) -> None:
        key = _id(check)
        for count in filter(None, [self._reports.entries.get(key), self._counts.entries.get(key)]):
            count.used = max(count.used - cost, 0)

    def _ban(self, check: Asked) -> Denial | None:
        denial = self._denial(check)
        return denial if denial and denial.reason == "banned" else None

    def _denial(self, check: Asked) -> Denial | None:
        """A ban holds under all terms. A peek finds the denial of one token too, and so shows the key as used up."""
        if not (self._denials.entries and (denials := self._denials.get(_id(check), []))):
            return None

        now, cost, terms = time.monotonic(), max(cost_of(check), 1), _terms(check)
        lasting = [denial for denial in denials if now < denial.until]
        bans = [denial for denial in lasting if denial.reason == "banned"]
        return next(iter(bans or [each for each in lasting if each.cost <= cost and each.terms == terms]), None)

    def _report(self, check: Asked) -> Report | None:
        """Return what a node last said of the key, unless that was about another plan."""
        report = self._reports.get(_id(check), None)
        return report if report and report.plan == check.get("plan") else None


def _name(check: Asked) -> str:
    """A rule that a request defines is separate from a configured limit of the same name."""
    limit = check["limit"]
    return limit if isinstance(limit, str) else f"={limit['name']}"


def _id(check: Asked) -> Hashable:
    return hash((_name(check), fitting(check["key"])))


def _policy(check: Asked, report: Report | None) -> Policy | None:
    """Return the key's own policy. A definition with another capacity wins over the report."""
    policy = defined(check["limit"])
    return report.policy if report and (not policy or policy.capacity == report.policy.capacity) else policy


def _terms(check: Asked) -> Hashable:
    """Return what two checks of a key must have in common, so that the denial of one holds for the other."""
    return defined(check["limit"]), check.get("plan"), check.get("priority") or "normal"


def _repeated(denial: Denial, cost: int, counts_denial: bool) -> Verdict:
    wait = max(math.ceil(1000 * (denial.until - time.monotonic())), 1) if denial.until < math.inf else None
    verdict: Verdict = {"capacity": denial.capacity, "retry_after_ms": wait, "reset_after_ms": wait or 0}
    if counts_denial:
        denial.used += 0 if denial.reason == "banned" else cost
        verdict["used"] = denial.used
    return verdict if cost < denial.cost else verdict | {"allowed": False, "reason": denial.reason}
