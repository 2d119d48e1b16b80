"""Tests where the clients send their requests: with several addresses, and with those of the environment."""

import logging
import re
import urllib.request

import pytest
from conftest import CONFIG, until
from limits.storage import storage_from_string

import spillgate.limits  # noqa: F401 - registers the URI scheme
from spillgate import Client, SpillgateError

TOKEN = "s3cret/with+signs=="
SAME_KIND = pytest.mark.parametrize(("checker", "leases"), [["threads"] * 2, ["asyncio"] * 2], indirect=True)


@pytest.fixture
def guarded(configured, tmp_path):
    (tmp_path / "token").write_text(TOKEN)
    (tmp_path / "other").write_text("another-token-than-ours")
    return lambda file="token": configured(CONFIG, "--token-file", str(tmp_path / file))


@pytest.mark.parametrize(("fault", "undecided"), [("die", 0), ("hang", 1)])
def test_the_next_node_gets_only_what_the_first_has_not_taken(configured, checker, fault, undecided, caplog):
    first, second = configured(CONFIG), configured(CONFIG)
    asker = checker([first.url, second.url], timeout=2)
    asker.check("tokens", "ann")

    getattr(first, fault)()
    asker.many([("tokens", "ann")] * (undecided or 50))
    asker.many([("tokens", "ann")] * 50)
    assert asker.client.unavailable_count == undecided
    assert second.used("tokens", "ann") == (50 if undecided else 100)
    until("the log names the first node", lambda: f"spillgate at {first.url} has failed" in caplog.text)


def test_a_drained_node_is_left_and_each_check_counts_once(configured, checker, caplog):
    first, second = configured(CONFIG), configured(CONFIG)
    asker = checker([first.url, second.url], timeout=2)
    asker.check("tokens", "ann")

    first.drain()
    asker.many([("tokens", "ann")] * 50)
    asker.many([("tokens", "bob")] * 50)
    assert asker.client.unavailable_count == 0
    assert first.used("tokens", "ann") + second.used("tokens", "ann") == 51
    assert second.used("tokens", "bob") == 50
    until("the log names the first node", lambda: f"spillgate at {first.url} has failed" in caplog.text)


def test_the_client_returns_to_a_ready_node_and_a_lease_stays_with_its_own(daemon, configured):
    first, second = daemon("--limit", "tokens=5/d"), configured(CONFIG)
    client = Client(f"{first.url}, {second.url}", timeout=20, unavailable="error")
    first.drain()
    until("the second node decides", lambda: client.check("tokens", "bob")["capacity"] == 1000)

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


def test_each_node_that_is_left_and_each_return_has_one_line_in_the_log(configured, checker, caplog, monkeypatch):
    monkeypatch.setattr("spillgate.nodes.PROBE_PAUSE", 0.01)
    first, second, _ = nodes = [configured(CONFIG) for _ in range(3)]
    asker = checker([node.url for node in nodes], timeout=20, unavailable="error")

    def logs(lines):
        until("the log has it", lambda: asker.many([("tokens", "ann")] * 8) and len(caplog.messages) >= lines)

    first.die()
    logs(1)
    second.drain()
    logs(2)
    configured(CONFIG, http=first.address)
    logs(3)
    urllib.request.urlopen(urllib.request.Request(f"{second.url}/v1/drain", method="DELETE")).close()
    logs(4)

    died, drained, *returns = caplog.messages
    assert re.match(f"spillgate at {first.url} has failed.*ConnectionRefusedError", died)
    assert re.match(f"spillgate at {second.url} has failed.*not ready", drained)
    assert returns == [f"spillgate at {node.url} is ready again" for node in (first, second)]


@SAME_KIND
def test_later_nodes_that_reject_the_token_are_skipped_and_named_once(guarded, checker, leases, caplog):
    first, *wrong, last = nodes = [guarded(file) for file in ("token", "other", "other", "token")]
    first.die()
    urls = [node.url for node in nodes]

    checker(urls, token=TOKEN, timeout=20).many([("tokens", "ann")] * 20)
    errors = [record.getMessage().split()[2] for record in caplog.records if record.levelno == logging.ERROR]
    assert sorted(errors) == sorted(node.url for node in wrong)

    with leases(urls, token=TOKEN)("tokens", "ann", cost=100) as lease:
        lease.settle(30)
    assert Client(last.url, token=TOKEN, timeout=20).usage("tokens", "ann")["used"] == 50


@SAME_KIND
@pytest.mark.parametrize("fault", ["die", "hang"])
def test_a_rejected_token_is_no_outage_if_no_later_node_decides(guarded, checker, leases, fault):
    first, wrong, last = guarded(), guarded("other"), guarded()
    first.die()
    urls, options = [first.url, wrong.url, last.url], {"token": TOKEN, "timeout": 0.5}
    asker = checker(urls, **options)
    assert asker.check("tokens", "ann")["reason"] is None

    getattr(last, fault)()
    for _ in range(2):
        with pytest.raises(SpillgateError, match="401"):
            asker.check("tokens", "ann")
    with pytest.raises(SpillgateError, match="401"), leases(urls, **options)("jobs", "ann"):
        pass
    assert asker.client.unavailable_count == 0


def test_a_rejected_token_at_the_first_address_fails_the_call(guarded, checker):
    with pytest.raises(SpillgateError, match="401"):
        checker([guarded("other").url, guarded().url], token=TOKEN, timeout=20).check("tokens", "ann")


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
    assert "are counted only in this process" in caplog.text
    with pytest.raises(ValueError, match="must be like") as rejection:
        Client(f"spillgate://:{TOKEN}@host")
    assert "s3cret" not in caplog.text + str(rejection.value) + Client(f"http://:{TOKEN}@host").url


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
        assert "are counted only in this process" in caplog.messages[0]
        assert caplog.messages[1:] == [f"spillgate answers again; calls that were decided in this process: {missed}"]
