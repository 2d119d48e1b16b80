"""Tests where the clients send their requests: with several addresses, and with those of the environment."""

import urllib.request

import pytest
from conftest import CONFIG, until
from limits.storage import storage_from_string

import spillgate.limits  # noqa: F401 - registers the URI scheme
from spillgate import Client, SpillgateError

TOKEN = "s3cret/with+signs=="


@pytest.fixture
def guarded(configured, tmp_path):
    (tmp_path / "token").write_text(TOKEN)
    return lambda: configured(CONFIG, "--token-file", str(tmp_path / "token"))


@pytest.mark.parametrize(("fault", "undecided"), [("die", 0), ("drain", 0), ("hang", 1)])
def test_the_next_node_gets_only_what_the_first_has_not_taken(configured, checker, fault, undecided, caplog):
    first, second = configured(CONFIG), configured(CONFIG)
    asker = checker([first.url, second.url], timeout=2)
    asker.check("tokens", "ann")

    getattr(first, fault)()
    asker.many([("tokens", "ann")] * (undecided or 50))
    asker.many([("tokens", "ann")] * 50)
    assert asker.client.unavailable_count == undecided
    assert second.used("tokens", "ann") == (50 if undecided else 100)
    assert f"spillgate at {first.url} has failed" in caplog.text


def test_the_client_returns_to_a_ready_node_and_a_lease_stays_with_its_own(daemon, configured):
    first, second = daemon("--limit", "tokens=5/d"), configured(CONFIG)
    client = Client(f"{first.url}, {second.url}", timeout=20, unavailable="error")
    first.drain()

    with client.lease("tokens", "ann", cost=100) as lease:
        urllib.request.urlopen(urllib.request.Request(f"{first.url}/v1/drain", method="DELETE")).close()
        until("the first node decides", lambda: client.check("tokens", "bob")["capacity"] == 5)
        lease.settle(30)
    assert second.used("tokens", "ann") == 30


@pytest.mark.parametrize("how", ["drained", "stopped"])
def test_a_node_that_sends_its_callers_away_still_gets_its_settlements(daemon, configured, how):
    first, second = configured(CONFIG, "--stop-delay", "10m"), daemon("--limit", "tokens=5/d")
    client = Client([first.url, second.url], timeout=20, unavailable="error")

    with client.lease("tokens", "ann", cost=100) as lease:
        (first.drain if how == "drained" else first.process.terminate)()
        until("the second node decides", lambda: client.check("tokens", "bob")["capacity"] == 5)
        lease.settle(30)
    assert first.used("tokens", "ann") == 30


def test_the_token_of_the_environment_goes_only_to_its_addresses(guarded, monkeypatch):
    one, other = guarded(), guarded()
    monkeypatch.setenv("SPILLGATE_URL", one.url)
    monkeypatch.setenv("SPILLGATE_TOKEN", TOKEN)
    assert Client(timeout=20).check("tokens", "ann", cost=5)["remaining"] == 995
    assert storage_from_string("spillgate://", timeout=20).check()
    with pytest.raises(SpillgateError, match="401"):
        Client(other.url, timeout=20).check("tokens", "ann")

    monkeypatch.setenv("SPILLGATE_URLS", f"unix:/nowhere,{other.url},")
    assert Client(timeout=20).check("tokens", "ann")["remaining"] == 999


@pytest.mark.parametrize("second", ["", " http://", f"spillgate://:{TOKEN}@", "/nowhere.sock,"])
def test_the_token_in_a_uri_is_sent_and_never_logged(guarded, caplog, second):
    nodes = [guarded(), guarded()]
    storage = storage_from_string(f"spillgate://:{TOKEN}@{nodes[0].address},{second}{nodes[1].address}", timeout=20)
    for node in nodes:
        assert storage.check()
        node.die()

    assert not storage.check()
    assert "requests pass uncounted" in caplog.text
    with pytest.raises(ValueError, match="must be like") as rejection:
        Client(f"spillgate://:{TOKEN}@host")
    assert "s3cret" not in caplog.text + str(rejection.value)


def test_each_outage_is_logged_and_so_is_its_end(configured, checker, caplog, monkeypatch):
    monkeypatch.setattr("spillgate.outage.RECOVERY_TIME", 0)
    node = configured(CONFIG)
    asker = checker(node.url, timeout=20)
    for missed in (3, 2):
        caplog.clear()
        node.die()
        for _ in range(missed):
            asker.check("tokens", "ann")

        node = configured(CONFIG, http=node.address)
        for _ in range(2):
            asker.check("tokens", "ann")
        assert "requests pass uncounted" in caplog.messages[0]
        assert caplog.messages[1:] == [f"spillgate answers again; calls that passed uncounted: {missed}"]
