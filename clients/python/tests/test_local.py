"""Tests what the clients do by default while no node responds."""

import time
import tracemalloc

import pytest
from conftest import CONFIG, until
from limits import parse
from limits.storage import storage_from_string
from limits.strategies import STRATEGIES

import spillgate.limits  # noqa: F401 - registers the URI scheme
from spillgate import Client, Refused, SpillgateError

OPTIONS = {"timeout": 20}
LIMITS = """limit = [
  { name = "api", rate = "7/d", plan = [{ name = "gold", rate = "9/d" }, { name = "staff", rate = "unlimited" }] },
  { name = "trial", rate = "1/d", enforce = false },
  { name = "fast", rate = "1000/s", burst = 10 },
  { name = "quota", rate = "1000M/month" },
  { name = "window", rate = "4/2s", algorithm = "expiring-counter" },
]"""


@pytest.fixture
def node(configured):
    return configured(LIMITS)


def passed(client, *check, **options):
    return sum(client.check(*check, **options)["allowed"] for _ in range(20))


def test_a_key_counts_under_the_largest_policy_and_a_dry_run_stays_one(node, checker):
    asker = checker(node.url, **OPTIONS)
    for limit, plan in [("api", "gold"), ("api", "staff"), ("api", None), ("trial", None), ("fast", None)]:
        asker.check(limit, str(plan), plan=plan)
    node.die()

    assert [passed(asker, limit, "ann") for limit in ("api", "trial", "unseen")] == [9, 20, 20]
    assert asker.check("fast", "ann", cost=10)["reset_after_ms"] == 10


def test_a_key_goes_on_from_what_the_node_last_said(node, checker):
    admin = Client(node.url, **OPTIONS)
    admin.set_key("api", "rich", plan="gold")
    admin.set_key("api", "boss", plan="staff")
    asker = checker(node.url, **OPTIONS)
    for key, cost in [("rich", 1), ("boss", 1), ("ann", 1), ("upgraded", 7), ("ann", 3)]:
        asker.check("api", key, cost=cost)
    node.die()

    assert [passed(asker, "api", key) for key in ("rich", "boss", "ann", "unseen")] == [8, 20, 3, 9]
    assert [passed(asker, "api", "upgraded", plan=plan) for plan in ("gold", None)] == [9, 0]


def test_a_batch_a_charge_and_a_lease_tell_of_their_keys(node):
    client = Client(node.url, **OPTIONS)
    client.check("api", "other", plan="gold")
    client.checks([{"limit": "api", "key": "ann", "cost": 2}, {"limit": "api", "key": "bob", "cost": 4}], "all")
    client.charge("api", "cat", 6)
    client.check("api", "dan")
    with client.lease("api", "dan", cost=5) as lease:
        lease.release()
    node.die()

    assert [passed(client, "api", key) for key in ("ann", "bob", "cat", "dan")] == [5, 3, 1, 6]


def test_a_quota_gets_no_tokens_back_before_its_reset(node):
    client = Client(node.url, **OPTIONS)
    client.check("quota", "ann", cost=10**9 - 3)
    node.die()

    time.sleep(0.02)  # A bucket of that rate would get seven tokens.
    assert passed(client, "quota", "ann") == 3


def test_the_tokens_that_a_node_has_counted_are_back_at_its_reset(node):
    client = Client(node.url, **OPTIONS)
    client.check("window", "ann")
    time.sleep(1)
    reset_after_ms = client.check("window", "ann", cost=3)["reset_after_ms"]
    node.die()

    time.sleep(reset_after_ms / 1000 + 0.01)
    assert client.check("window", "ann", cost=4)["allowed"]


def test_a_key_counts_under_the_definition_in_the_request(node):
    node.die()
    client = Client(node.url, **OPTIONS)
    for rate, capacity, seconds in [("5 per 15 Minutes", 5, 900), ("1.5k rpm", 1500, 60), ("1,000 req/h", 1000, 3600)]:
        decision = client.check({"name": "own", "rate": rate}, rate, cost=capacity)
        assert (decision["allowed"], decision["capacity"], decision["reset_after_ms"]) == (
            True,
            capacity,
            1000 * seconds,
        )
    assert [passed(client, {"name": "own", "rate": rate}, rate) for rate in ("0/s", "3/1h30m", "unlimited")] == [
        0,
        3,
        20,
    ]

    short = {"name": "short", "rate": "1/200ms", "algorithm": "expiring-counter"}
    until("the key is used up", lambda: not client.check(short, "k")["allowed"])
    until("its window has ended", lambda: client.check(short, "k")["allowed"])


def test_a_denial_stays_for_the_same_terms_until_a_refund(node):
    client = Client(node.url, **OPTIONS)
    client.ban("api", "bob", "1h")
    assert [passed(client, "api", key, cost=2) for key in ("ann", "bob")] == [3, 0]
    node.die()

    assert [client.check("api", key, cost=3)["reason"] for key in ("ann", "bob")] == ["over_limit", "banned"]
    assert client.check("api", "ann")["allowed"]
    assert client.check("api", "ann", cost=2, plan="gold")["allowed"]

    with pytest.raises(SpillgateError):
        client.refund("api", "ann", 2)
    assert passed(client, "api", "ann") == 2


def test_a_ban_stays_under_all_terms_and_after_a_refund(node):
    client = Client(node.url, **OPTIONS)
    Client(node.url, **OPTIONS).ban("api", "seen", "1h")
    client.check("api", "seen", cost=2)
    client.ban("api", "set", "1h")
    node.die()

    for key in ["seen", "set"]:
        with pytest.raises(SpillgateError):
            client.refund("api", key)
        all_terms = [{"cost": 0}, {"cost": 1}, {"plan": "gold"}, {"priority": "low"}]
        assert [client.check("api", key, **terms)["reason"] for terms in all_terms] == ["banned"] * 4


def test_a_lease_that_no_node_has_granted_is_refused(configured, leases):
    node = configured(CONFIG)
    lease = leases(node.url)
    for limit in ["jobs", "tokens"]:
        with lease(limit, "acme"):
            pass

    node.die()
    for limit in ["jobs", "tokens", "unseen"]:
        with pytest.raises(Refused, match="unavailable"), lease(limit, "acme"):
            pass


def test_a_long_key_takes_no_more_room_than_a_short_one(node):
    def room(length):
        client = Client(node.url, **OPTIONS)
        tracemalloc.start()
        for part in range(2):
            client.checks([{"limit": "api", "key": f"{part} {n // 2:0{length}}", "cost": 7} for n in range(500)])
        size, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        return size

    assert room(1000) < room(10) + 100_000


def test_a_charge_counts_once_and_a_lifted_ban_is_forgotten(node):
    client = Client(node.url, **OPTIONS)
    client.ban("api", "ann", "1h")
    assert [client.check("api", key)["allowed"] for key in ("ann", "bob")] == [False, True]
    client.unban("api", "ann")

    client.charge("api", "ann", 2)

    node.die()
    for _ in range(3):
        with pytest.raises(SpillgateError):
            client.charge("api", "ann", 3, idempotency_key="job")
    assert passed(client, "api", "ann") == 2


def test_a_denied_batch_takes_nothing_and_a_flood_of_keys_displaces_the_oldest(node):
    client = Client(node.url, **OPTIONS)
    client.check("api", "a")
    node.die()
    assert not client.checks([{"limit": "api", "key": "ann", "cost": 4}] * 2, "all")["allowed"]
    assert passed(client, "api", "ann") == 7

    client.checks([{"limit": "api", "key": key} for key in range(50_001)])
    assert [passed(client, "api", key) for key in ("ann", 50_000)] == [7, 6]


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_a_storage_counts_in_the_process(node, strategy):
    storage = storage_from_string(f"spillgate://{node.address}", **OPTIONS)
    storage.reset()
    limiter, limit = STRATEGIES[strategy](storage), parse("3/year")

    def hits(key):
        return sum(limiter.hit(limit, key) for _ in range(9))

    assert hits("ann") == 3
    assert limiter.hit(limit, "cat")
    node.die()
    assert not storage.check()
    assert [hits("ann"), hits("bob"), hits("cat")] == [0, 3, 2]
    assert not limiter.test(limit, "ann")

    limiter.clear(limit, "bob")
    assert hits("bob") == 3
