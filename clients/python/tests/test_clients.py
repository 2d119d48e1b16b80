"""Tests both clients: each test runs once with Client and once with AsyncClient."""

from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal

import pytest

from spillgate import Refused, SpillgateError


def test_checks_refunds_and_resets(daemon, client):
    asker = client(daemon("--limit", "api=3/h:3").url, timeout=5, unavailable="error")
    assert [asker.check("api", "ann")["remaining"] for _ in range(3)] == [2, 1, 0]
    denied = asker.check("api", "ann")
    assert (denied["allowed"], denied["reason"]) == (False, "over_limit")
    assert denied["retry_after_ms"] > 0

    assert asker.refund("api", "ann", 2)["remaining"] == 2
    both = [{"limit": "api", "key": "ann"}, {"limit": {"name": "own", "rate": "1/h"}, "key": "ann"}]
    assert asker.checks(both, "all")["allowed"]
    assert not asker.checks(both, "all")["allowed"]
    assert asker.check("api", "ann", cost=0)["remaining"] == 1, "a batch that is denied takes nothing"
    assert asker.reset("api", "ann")["remaining"] == 3


def test_a_check_and_a_batch_have_the_headers_to_pass_on(daemon, client):
    node = daemon("--limit", "api=1/h", "--limit", "day=5/d")
    asker = client(node.url, timeout=20)
    allowed, denied = (asker.check("api", "ann") for _ in range(2))
    assert allowed["headers"] == {"ratelimit-policy": '"api";q=1;w=3600', "ratelimit": '"api";a=0;w=3600;r=0;t=3600'}
    assert 3500 < int(denied["headers"]["retry-after"]) <= 3600
    assert Refused(denied).headers == denied["headers"]

    both = [{"limit": limit, "key": "ann"} for limit in ("day", "api")]
    headers = asker.checks(both, "all")["headers"]
    assert headers.keys() == {"ratelimit", "ratelimit-policy", "retry-after"}
    headers = asker.checks([{**check, "key": "eve"} for check in both])["headers"]
    assert headers["ratelimit-policy"] == '"day";q=5;w=86400, "api";q=1;w=3600'

    node.die()
    assert asker.check("api", "bob")["headers"] == {}
    assert asker.check("api", "bob", cost=2)["headers"] == {}, "no wait helps"
    for result in [asker.check("api", "ann"), asker.checks(both, "all")]:
        assert 3500 < int(result["headers"]["retry-after"]) <= 3600


def test_charges_a_cost_that_is_known_afterwards_in_full(daemon, client):
    asker = client(daemon("--limit", "api=3/h:3").url, timeout=5, unavailable="error")
    charged = asker.charge("api", "ann", 5)
    assert (charged["allowed"], charged["remaining"]) == (True, -2)
    assert not asker.check("api", "ann", cost=0)["allowed"]


def test_counts_requests_that_are_denied(daemon, client):
    spillgate = daemon("--limit", "api=3/h,algorithm=expiring-counter")
    asker = client(spillgate.url, timeout=5, unavailable="deny")
    counts = [asker.count("api", "ann", 2) for _ in range(2)]
    assert [(counted["allowed"], counted["used"]) for counted in counts] == [(True, 2), (False, 4)]
    spillgate.die()
    assert asker.count("api", "ann")["reason"] == "unavailable"


def test_any_text_is_a_key_of_its_own(daemon, client):
    asker = client(daemon("--limit", "api=1/h").url, timeout=5, unavailable="error")
    long = "x" * 1025
    for key in ['a","cost":0,"b":"', "a,b", "it's", "né\n\0", "\\", "", "\udcff", long, long + "x"]:
        assert [asker.check("api", key)["allowed"] for _ in range(2)] == [True, False], repr(key)


def test_a_number_is_the_same_key_as_its_text(configured, client):
    spillgate = configured(PLANS)
    asker = client(spillgate.url, timeout=20)
    keys = [42, "42", 42.0, Decimal(42)]
    assert [asker.check("api", key)["remaining"] for key in keys] == [99, 98, 97, 96]
    assert [asker.check("api", key)["key"] for key in [0, -1.5, 10**30]] == ["0", "-1.5", str(10**30)]
    asker.set_keys("api", [{"key": 42, "plan": "gold"}])
    assert (asker.usage("api", 42)["capacity"], asker.ban("api", 42, "1h")["key"]) == (900, "42")
    for wrong in [None, True, b"42", ("a", 1)]:
        with pytest.raises(TypeError, match=f"{type(wrong).__name__}, it must be text or a number"):
            asker.check("api", wrong)
    spillgate.die()
    assert asker.check("api", 42)["key"] == "42"


def test_takes_a_datetime_for_a_time(configured, client):
    asker = client(configured(PLANS).url, timeout=20, unavailable="error")
    local, aware = datetime(2026, 1, 31, 8, 30, 0, 123), datetime(2026, 1, 30, 23, 30, tzinfo=UTC)
    ends = datetime(2400, 1, 1, 9, tzinfo=timezone(timedelta(hours=9)))
    asker.set_key("api", "ann", timezone="Asia/Tokyo", starts=local, expires_at=ends)
    asker.set_keys("api", [{"key": "bob", "timezone": "Asia/Tokyo", "starts": aware, "expires_at": ends}])
    times = [(each["starts"], each["expires_at"]) for each in asker.list_keys("api")]
    assert times == [("2026-01-31T08:30", "2400-01-01T00:00:00Z")] * 2
    rules = [{"name": "own", "rate": "5/year", "starts": starts} for starts in (local, "2026-01-31T08:30")]
    assert [asker.check(rule, "ann")["remaining"] for rule in rules] == [4, 3]
    with pytest.raises(ValueError, match="with a time zone"):
        asker.set_key("api", "ann", expires_at=local)
    with pytest.raises(ValueError, match="needs a timezone"):
        asker.set_key("api", "ann", starts=aware)


@pytest.mark.parametrize("state", ["lack the limit", "hang", "die"])
def test_follows_unavailable_while_no_daemon_responds(daemon, without_share, client, state):
    if state == "lack the limit":
        gone = without_share()
    else:
        gone = daemon("--limit", "api=1/h")
        getattr(gone, state)()

    allowed = client(gone.url).check("api", "ann")
    assert (allowed["allowed"], allowed["reason"]) == (True, "unavailable")
    denied = client(gone.url, unavailable="deny").checks([{"limit": "api", "key": "ann"}])
    assert (denied["allowed"], denied["results"][0]["reason"]) == (False, "unavailable")
    errors = []
    with pytest.raises(SpillgateError) as error:
        client(gone.url, unavailable="error", on_unavailable=errors.append).check("api", "ann")
    assert error.value.unavailable
    assert errors == [error.value]


def test_a_restarted_daemon_is_asked_at_once(daemon, client):
    first = daemon("--limit", "api=1/h")
    asker = client(first.url, timeout=5, unavailable="error")
    assert asker.check("api", "ann")["allowed"]
    first.die()
    daemon("--limit", "api=1/h", http=first.address)
    assert asker.check("api", "ann")["allowed"]


def test_bad_input_is_an_error(daemon, client, tmp_path):
    (tmp_path / "token").write_text("right\n")
    url = daemon("--limit", "api=1/h", "--token-file", str(tmp_path / "token")).url
    assert client(url, token="\ufeffright\n", timeout=5).check("api", "ann")["reason"] is None
    for token, limit, status in [("wrong", "api", 401), ("right", "apj", 404)]:
        with pytest.raises(SpillgateError) as error:
            client(url, token=token, timeout=5, on_unavailable=pytest.fail).check(limit, "ann")
        assert (error.value.status, error.value.unavailable) == (status, False)
    for wrong in ["localhost:8470", "127.0.0.1", "ftp://localhost", "unix:", "", "http://a b", "http://localhost:port"]:
        with pytest.raises(ValueError, match="must be like http"):
            client(wrong)
    with pytest.raises(ValueError, match="control character"):
        client(url, token="right\rX-Other: 1")
    with pytest.raises(ValueError, match="must be allow"):
        client(url, unavailable="alow")


@pytest.mark.parametrize(
    ("options", "remedy"),
    [
        ({"timout": 1}, "write 'timeout'"),
        ({"urls": ["http://a"]}, "write 'url'"),
        ({"onUnavailable": print}, "write 'on_unavailable'"),
        ({"password": "s3cret"}, "it has url, prefix, token"),
        ({"url": "http://a?token=s3cret"}, "pass each option as an argument"),
        ({"timeout": "1"}, "must be a number of seconds"),
        ({"timeout": 0}, "above 0"),
    ],
)
def test_a_slip_in_the_options_is_an_error_with_its_remedy(client, options, remedy):
    with pytest.raises((TypeError, ValueError), match=remedy) as error:
        client(**options)
    assert "s3cret" not in str(error.value)


def test_asks_over_a_unix_socket(daemon, client, tmp_path):
    config = tmp_path / "spillgate.toml"
    config.write_text(f'[http]\nunix = "{tmp_path}/api.sock"\n[[limit]]\nname = "api"\nrate = "1/h"\n')
    daemon("--config", str(config))
    asker = client(f"unix:{tmp_path}/api.sock", timeout=5, unavailable="error")
    assert [asker.check("api", "ann")["allowed"] for _ in range(2)] == [True, False]


PLANS = '[[limit]]\nname = "api"\nrate = "100/month"\nplan = [{ name = "gold", rate = "900/month" }]'


def test_names_the_plan(configured, client):
    asker = client(configured(PLANS).url, timeout=20, unavailable="error")
    assert asker.check("api", "check", plan="gold")["capacity"] == 900
    assert asker.checks([{"limit": "api", "key": "checks", "plan": "gold"}])["results"][0]["capacity"] == 900
    for method in ["count", "charge", "refund"]:
        assert getattr(asker, method)("api", method, 1, plan="gold")["capacity"] == 900, method
    with pytest.raises(SpillgateError, match="platinum"):
        asker.check("api", "ann", plan="platinum")


def test_sets_reads_and_deletes_the_settings_of_any_key(configured, client):
    asker = client(configured(PLANS).url, timeout=20, unavailable="error")
    for key in ["ann", "a/b?c#d&e=%41+", "..", "né \n", "", "x" * 1025]:
        assert asker.get_key("api", key) is None
        asker.check("api", key, cost=80)
        asker.set_key("api", key, plan="gold", timezone="Asia/Tokyo")
        assert asker.get_key("api", key)["plan"] == "gold"
        usage = asker.usage("api", key)
        assert (usage["plan"], usage["capacity"], usage["used"]) == ("gold", 900, 80), repr(key)
        asker.delete_key("api", key)
        assert asker.check("api", key)["remaining"] == 19
    with pytest.raises(SpillgateError, match="apj"):
        asker.get_key("apj", "ann")


def test_updates_single_settings(configured, client):
    asker = client(configured(PLANS).url, timeout=20, unavailable="error")
    asker.set_key("api", "ann", timezone="Asia/Tokyo", expires_at="2040-01-01T00:00:00Z")
    asker.update_key("api", "ann", plan="gold", expires_at=None)
    assert asker.get_key("api", "ann") == {"key": "ann", "plan": "gold", "timezone": "Asia/Tokyo"}


def test_counts_a_charge_or_a_refund_with_an_idempotency_key_once(configured, client):
    asker = client(configured(PLANS).url, timeout=20, unavailable="error")
    for job in ["job", 'né "1"'] * 2:
        asker.charge("api", "ann", 30, idempotency_key=job)
    assert [asker.refund("api", "ann", 5, idempotency_key="back")["refunded"] for _ in range(2)] == [5, 5]
    assert asker.usage("api", "ann")["used"] == 55
    with pytest.raises(SpillgateError, match="another request"):
        asker.charge("api", "ann", 31, idempotency_key="job")
    with pytest.raises(ValueError, match="control character"):
        asker.charge("api", "ann", 1, idempotency_key="a\r\nb: c")


def test_sets_and_lists_many_keys(configured, client):
    asker = client(configured(PLANS).url, timeout=20, unavailable="error")
    keys = [{"key": f"a&b+ {i:04}", "plan": "gold"} for i in range(1001)]
    assert asker.set_keys("api", keys, dry_run=True)["set"] == 0
    assert asker.set_keys("api", iter(keys))["set"] == 1001
    assert list(asker.list_keys("api")) == keys


def test_raises_tops_up_and_reads_the_usage_of_any_key(configured, client):
    asker = client(configured(PLANS).url, timeout=20, unavailable="error")
    for key in ["a/b?c#d&e=%41+", "a/extra", 42, "x" * 1025]:
        assert asker.raise_usage("api", key, 100)["used"] == 100
        assert asker.set_extra("api", key, 50)["extra"] == 50
        assert asker.check("api", key, cost=20)["allowed"]
        rows = [(row["used"], row["capacity"], row["extra"], row["final"]) for row in asker.usage_periods("api", key)]
        assert rows == [(120, 100, 50, False)]
    assert asker.raise_usage("api", "named", 5, plan="gold")["capacity"] == 900


def test_raises_and_lists_the_usage_of_many_keys(configured, client):
    asker = client(configured(PLANS).url, timeout=20, unavailable="error")
    usage = ({"key": key, "used": 1} for key in range(10_000))
    assert asker.raise_usages("api", usage) == {"raised": 10_000, "unchanged": 0}
    asker.raise_usages("api", [{"key": "a", "used": 85}, {"key": "b", "used": 800, "plan": "gold"}])
    assert len({row["key"] for row in asker.list_usage("api")}) == 10_002
    assert [row["key"] for row in asker.list_usage("api", min_percent=80, sort="used")] == ["b", "a"]
    assert list(asker.list_usage("api", period="previous", ended_before=datetime.now(UTC))) == []
    assert asker.raise_usages("api", asker.usage_periods("api", "a")) == {"raised": 0, "unchanged": 1}


def test_a_list_fails_if_a_full_table_has_forgotten_usage(configured, client):
    asker = client(configured(f"node.max_keys = 1000\n{PLANS}").url, timeout=20, unavailable="error")
    for part in range(3):
        asker.checks([{"limit": "api", "key": f"{part} {n}"} for n in range(1000)])
    with pytest.raises(SpillgateError, match="forgotten tokens; pass allow_incomplete") as error:
        list(asker.list_usage("api"))
    assert not error.value.unavailable
    assert list(asker.list_usage("api", allow_incomplete=True))


def test_sets_lists_and_lifts_bans(configured, client):
    asker = client(configured(PLANS).url, timeout=20, unavailable="error")
    own = {"name": "own", "rate": "1/year", "timezone": "Asia/Tokyo", "starts": "2026-01-31T00:00"}
    own["ban"] = {"after": 1, "for": "1h"}
    assert [asker.check(own, "eve")["reason"] for _ in range(3)] == [None, "over_limit", "banned"]
    for limit in ["api", own]:
        assert asker.ban(limit, "a/b", "1h")["key"] == "a/b"
        assert asker.check(limit, "a/b")["reason"] == "banned"
    assert asker.usage("api", "a/b")["banned_until"]
    assert [ban["key"] for ban in asker.list_bans("own")] == ["a/b", "eve"]
    for limit in ["api", own]:
        asker.unban(limit, "a/b")
        assert asker.check(limit, "a/b")["allowed"]
    assert [ban["key"] for ban in asker.list_bans()] == ["eve"]
