"""Tests checks and batches with an idempotency key, with both clients."""

from uuid import uuid4

import pytest
from conftest import until

from spillgate import Client, SpillgateError

LIMITS = '[[limit]]\nname = "api"\nrate = "10/50 years"'
BOTH = [{"limit": "api", "key": "ann"}, {"limit": "api", "key": "bob"}]


def left(asker, key):
    return asker.check("api", key, cost=0)["remaining"]


def test_checks_that_are_made_at_once_keep_their_own_idempotency_keys(configured, checker, threads):
    node = configured(LIMITS)
    unique = uuid4()
    ids = ["a", "a", "x" * 255, "x" * 255, unique, str(unique), None, None]
    for prefix in ["", "shop:", "blog:"]:
        asker = checker(node.url, timeout=20, prefix=prefix)
        decisions = [threads.submit(asker.check, "api", "ann", idempotency_key=each) for each in ids]
        assert all(decision.result()["allowed"] for decision in decisions)
        assert left(asker, "ann") == 5, prefix

        with pytest.raises(SpillgateError, match="key-reused"):
            asker.check("api", "ann", cost=2, idempotency_key="a")
        with pytest.raises(SpillgateError, match="1 to 255 bytes"):
            asker.check("api", "ann", idempotency_key="")


def test_a_batch_counts_once(configured, client):
    asker = client(configured(LIMITS).url, timeout=20, prefix="shop:")
    for each in ["job", "job", "other", None]:
        assert asker.checks(BOTH, "all", idempotency_key=each)["allowed"]
    assert (left(asker, "ann"), left(asker, "bob")) == (7, 7)


def test_the_process_counts_a_check_or_a_batch_once(configured, client):
    node = configured(LIMITS)
    asker = client(node.url, timeout=20)
    left(asker, "ann")
    node.die()

    for _ in range(2):
        assert asker.checks(BOTH, "all", idempotency_key="job")["allowed"]
    assert (left(asker, "ann"), left(asker, "bob")) == (9, 9)

    allowed = [asker.check("api", "ann", cost=9, idempotency_key=each)["allowed"] for each in "aabb"]
    assert allowed == [True, True, False, False]
    asker.check("api", "bob", cost=9, idempotency_key="a")
    assert left(asker, "bob") == 0, "another key does not share the grant"


@pytest.mark.parametrize(("mode", "used_at_second"), [("each", 0), ("all", 1)])
def test_a_batch_leaves_a_node_that_stops_only_as_a_whole_and_with_its_key(configured, threads, mode, used_at_second):
    first, second = configured(LIMITS), configured(LIMITS)
    asker = Client([first.url, second.url], timeout=20)
    asker.check("api", "bob", cost=10)

    batch = [BOTH[0], {**BOTH[1], "wait_ms": 60_000}]
    decided = threads.submit(asker.checks, batch, mode, idempotency_key="job")
    until("it waits", lambda: first.get("/v1/keys/api/bob")["waiting"] == 1)
    first.process.terminate()
    assert decided.result()["allowed"] == (mode == "all")
    assert second.used("api", "bob") == used_at_second

    assert Client(second.url, timeout=20).checks(batch, mode, idempotency_key="job")["allowed"]
    assert second.used("api", "bob") == 1
