"""Tests both clients: each test runs once with Client and once with AsyncClient."""

import asyncio
import functools

import pytest

from spillgate import AsyncClient, Client, SpillgateError


class Awaited:
    """An AsyncClient whose methods can be called like those of a Client."""

    def __init__(self, runner, *arguments, **options):
        self.runner = runner
        self.client = AsyncClient(*arguments, **options)

    def __getattr__(self, name):
        return lambda *arguments, **options: self.runner.run(getattr(self.client, name)(*arguments, **options))


@pytest.fixture(params=[Client, AsyncClient])
def client(request):
    """Return a constructor for each of the two clients in turn."""
    if request.param is Client:
        yield Client
    else:
        with asyncio.Runner() as runner:
            yield functools.partial(Awaited, runner)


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


@pytest.mark.parametrize("state", ["drain", "hang", "die"])
def test_decides_as_told_while_no_daemon_answers(daemon, client, state):
    gone = daemon("--limit", "api=1/h")
    getattr(gone, state)()
    allowed = client(gone.url).check("api", "ann")
    assert (allowed["allowed"], allowed["reason"]) == (True, "unavailable")
    denied = client(gone.url, unavailable="deny").checks([{"limit": "api", "key": "ann"}])
    assert (denied["allowed"], denied["results"][0]["reason"]) == (False, "unavailable")
    with pytest.raises(SpillgateError) as error:
        client(gone.url, unavailable="error").check("api", "ann")
    assert error.value.unavailable


def test_a_restarted_daemon_is_asked_at_once(daemon, client):
    first = daemon("--limit", "api=1/h")
    asker = client(first.url, timeout=5, unavailable="error")
    assert asker.check("api", "ann")["allowed"]
    first.die()
    daemon("--limit", "api=1/h", http=first.address)
    assert asker.check("api", "ann")["allowed"]


def test_a_mistake_is_an_error(daemon, client, tmp_path):
    (tmp_path / "token").write_text("right\n")
    url = daemon("--limit", "api=1/h", "--token-file", str(tmp_path / "token")).url
    assert client(url, token="\ufeffright\n", timeout=5).check("api", "ann")["reason"] is None
    for token, limit, status in [("wrong", "api", 401), ("right", "apj", 404)]:
        with pytest.raises(SpillgateError) as error:
            client(url, token=token, timeout=5).check(limit, "ann")
        assert (error.value.status, error.value.unavailable) == (status, False)
    for wrong in ["localhost:8470", "127.0.0.1", "ftp://localhost", "unix:", ""]:
        with pytest.raises(ValueError, match="must be like http"):
            client(wrong)
    with pytest.raises(ValueError, match="must be allow"):
        client(url, unavailable="alow")


def test_asks_over_a_unix_socket(daemon, client, tmp_path):
    config = tmp_path / "spillgate.toml"
    config.write_text(f'[http]\nunix = "{tmp_path}/api.sock"\n[[limit]]\nname = "api"\nrate = "1/h"\n')
    daemon("--config", str(config))
    asker = client(f"unix:{tmp_path}/api.sock", timeout=5, unavailable="error")
    assert [asker.check("api", "ann")["allowed"] for _ in range(2)] == [True, False]
