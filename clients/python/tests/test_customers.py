"""Tests customers, scheduled changes, and the rows that an invoice needs, with both clients."""

import socket
import threading
from datetime import UTC, datetime

import pytest
from conftest import blocks, run_code, until

from spillgate import Client, SpillgateError

PLANS = """
[[limit]]
name = "quota"
rate = "100/100 years"
plan = [{ name = "free" }, { name = "pro", rate = "900/100 years", included = 500 }]
[[limit]]
name = "jobs"
concurrency = 1
plan = [{ name = "free" }, { name = "pro", concurrency = 3 }]
"""
LATER = datetime(2040, 1, 1, tzinfo=UTC)
DOWNGRADE = {"plan": "free", "from": "2040-01-01T00:00:00Z"}


@pytest.fixture
def asker(configured, client):
    return client(configured(PLANS).url, timeout=20, prefix="shop:", unavailable="error")


def capacities(customer):
    return [limit["capacity"] for limit in customer["limits"]]


def test_sets_reads_and_removes_the_plan_of_any_customer_under_all_limits(asker):
    for key in ["a/b?c#d&e=%41+{x}", "..", 42]:
        changed = asker.update_customer(key, plan="pro", timezone="Asia/Tokyo", from_=None)
        assert (changed["key"], changed["plan"], capacities(changed)) == (str(key), "pro", [3, 900])

        asker.check("quota", key, cost=30)
        quota = asker.get_customer(key)["limits"][1]
        assert (quota["remaining"], quota["included"]) == (870, 500)

        removed = asker.update_customer(key, plan=None)
        assert (removed["plan"], removed["timezone"], capacities(removed)) == (None, "Asia/Tokyo", [1, 100])

    with pytest.raises(SpillgateError, match="lead"):
        asker.update_customer("acme", plan="lead")


def test_schedules_a_downgrade_and_the_end_of_a_trial(asker):
    asker.update_customer("acme", plan="pro")
    changed = asker.update_customer("acme", plan="free", from_="period-end")
    assert changed["plan"] == "pro"
    assert changed["scheduled"] == {"plan": "free", "from": changed["limits"][1]["resets_at"]}
    assert asker.update_customer("acme", plan="free", from_=LATER)["scheduled"] == DOWNGRADE

    asker.update_customer("ann", plan="free")
    assert asker.update_customer("ann", plan="pro", expires_at=LATER)["scheduled"] == DOWNGRADE


def test_the_example_of_the_manual_schedules_a_downgrade(configured):
    code = blocks("integrations/python.md", section="Customers")[0]
    customer = run_code(code, spillgate=Client(configured(PLANS).url))["customer"]
    assert (customer["plan"], customer["scheduled"]["plan"]) == ("pro", "free")


def test_schedules_copies_and_cancels_the_change_of_a_key(asker):
    assert asker.set_key("quota", "eve", plan="pro", scheduled={**DOWNGRADE, "from": LATER})["scheduled"] == DOWNGRADE

    asker.set_key("quota", "ann", plan="pro")
    asker.update_key("quota", "ann", plan="free", from_=LATER)
    asker.set_keys("quota", [{**asker.get_key("quota", "ann"), "key": "bob"}])
    assert asker.get_key("quota", "bob") == {"key": "bob", "plan": "pro", "scheduled": DOWNGRADE}
    assert asker.set_keys("quota", [{"key": "bob", "plan": "pro"}])["temporary"] == ["bob"]

    asker.update_key("quota", "bob", scheduled=None)
    assert asker.get_key("quota", "bob") == {"key": "bob", "plan": "pro"}


def test_a_row_has_the_overage_and_the_usage_of_each_plan(asker):
    parts = [("free", 40), ("pro", 600)]
    for plan, cost in parts:
        asker.update_customer("acme", plan=plan)
        asker.check("quota", "acme", cost=cost)

    [row] = asker.usage_periods("quota", "acme")
    assert (row["included"], row["overage"]) == (500, 140)
    assert [(part["plan"], part["used"]) for part in row["plans"]] == parts


def test_waits_for_a_new_period_although_that_outlasts_the_default_timeout(configured, client):
    asker = client(configured(PLANS).url)
    asker.update_customer("acme", plan="free")
    asker.raise_usage("quota", "acme", 40)
    asker.update_customer("acme", plan="pro", starts="now")
    asker.raise_usage("quota", "acme", 5)
    assert [(row["plan"], row["used"]) for row in asker.usage_periods("quota", "acme")] == [("pro", 5), ("free", 40)]


def test_does_not_repeat_a_change_whose_response_is_lost(configured, client, threads):
    def lose_response():
        with lossy, lossy.accept()[0] as connection:
            connection.recv(1000)

    lossy = socket.create_server(("127.0.0.1", 0))
    asker = client([f"http://127.0.0.1:{lossy.getsockname()[1]}", configured(PLANS).url], timeout=20)
    threads.submit(lose_response)
    with pytest.raises(SpillgateError, match="no answer"):
        asker.update_customer("acme", plan="pro", starts="now")
    assert asker.get_customer("acme")["plan"] is None


def test_a_list_fails_if_some_of_its_rows_have_expired_unless_that_is_allowed(configured, client):
    def has_expired():
        try:
            rows(allow_expired=False)
        except SpillgateError as error:
            return error.problem == "rows-expired"
        return False

    def rows(**query):
        return list(asker.list_usage("quota", ended_after="2020-01-01T00:00:00Z", **query))

    node = configured('[[limit]]\nname = "quota"\nrate = "5/s"\nalgorithm = "fixed-window"\nhistory = 1')
    asker = client(node.url, timeout=20)
    asker.check("quota", "acme")
    until("the row has expired", has_expired)
    assert rows(allow_expired=True) == []


def test_a_list_waits_for_final_rows_and_then_fails_unless_incomplete_ones_are_allowed(configured, client):
    def rows(**more):
        return [(row["used"], row["final"]) for row in asker.list_usage("quota", period="all", **more)]

    node = configured('[[limit]]\nname = "quota"\nrate = "5/s"\nalgorithm = "fixed-window"\nhistory = 36')
    asker = client(node.url, timeout=20)
    with Client(node.url, timeout=20).lease("quota", "acme", cost=3) as lease:
        until("the period has ended", lambda: node.get("/v1/usage/quota?period=all")["pending"])

        with pytest.raises(SpillgateError, match=r"is not final.*allow_incomplete") as error:
            rows()
        assert not error.value.unavailable
        assert rows(allow_incomplete=True)[-1] == (3, False)

        threading.Timer(0.5, lease.settle, [2]).start()  # while the list waits
        assert rows()[-1] == (2, True)
