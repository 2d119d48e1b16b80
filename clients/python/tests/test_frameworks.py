"""Tests with the real frameworks. Each app allows 3 requests a year for each X-Api-Key."""

import hashlib
import json
import os
import subprocess
import time

import pytest
from conftest import until
from django.conf import settings
from django.test import override_settings
from fastapi import FastAPI, Request
from fastapi.testclient import TestClient
from flask import Flask, request
from flask_limiter import Limiter as FlaskLimiter
from limits import parse
from limits.errors import StorageError
from limits.storage import storage_from_string
from limits.storage.base import TimestampedSlidingWindow
from limits.strategies import STRATEGIES
from slowapi import Limiter, _rate_limit_exceeded_handler
from slowapi.errors import RateLimitExceeded
from slowapi.middleware import SlowAPIMiddleware

import spillgate.limits  # noqa: F401 - registers the URI scheme

# long enough for a busy machine; tests wait this long only if the daemon hangs
TIMEOUT = 0.5


def flask_app(address, *, unavailable, strategy, **options):
    app = Flask("app")
    FlaskLimiter(
        lambda: request.headers["X-Api-Key"],
        app=app,
        default_limits=["3/year"],
        storage_uri=f"spillgate://{address}",
        storage_options={"timeout": TIMEOUT, "unavailable": unavailable},
        strategy=strategy,
        headers_enabled=True,
        **options,
    )
    app.get("/")(lambda: "ok")
    return app.test_client()


def fastapi_app(address, *, unavailable, strategy):
    app = FastAPI()
    app.state.limiter = Limiter(
        lambda request: request.headers["X-Api-Key"],
        default_limits=["3/year"],
        storage_uri=f"spillgate://{address}",
        storage_options={"timeout": TIMEOUT, "unavailable": unavailable},
        strategy=strategy,
        headers_enabled=True,
    )
    app.add_exception_handler(RateLimitExceeded, _rate_limit_exceeded_handler)
    app.add_middleware(SlowAPIMiddleware)

    @app.get("/")
    def index(request: Request) -> str:
        return request.method

    return TestClient(app, raise_server_exceptions=False)


def get(app, key):
    return app.get("/", headers={"X-Api-Key": key})


@pytest.mark.parametrize("strategy", STRATEGIES)
@pytest.mark.parametrize("make", [flask_app, fastapi_app])
class TestLimits:
    def test_allows_denies_and_sets_retry_after(self, daemon, make, strategy):
        app = make(daemon().address, unavailable="error", strategy=strategy)
        for key in ["ann", 'a","cost":0,"b":"', "a,b", "a/1/1/day", "x" * 2000]:
            assert [get(app, key).status_code for _ in range(4)] == [200, 200, 200, 429], key
        denied = get(app, "ann").headers
        assert denied["X-RateLimit-Remaining"] == "0"
        assert 1 <= int(denied["Retry-After"]) <= 1.1 * parse("3/year").get_expiry()

    def test_without_spillgate_allows_denies_or_fails(self, daemon, make, strategy):
        spillgate = daemon()
        apps = [make(spillgate.address, unavailable=choice, strategy=strategy) for choice in ("allow", "deny", "error")]

        def statuses():
            return [get(app, "ann").status_code for app in apps]

        assert statuses() == [200, 200, 200]
        spillgate.hang()
        assert statuses() == [200, 429, 500]
        spillgate.wake()
        until("the storages ask again", lambda: statuses() == [429, 429, 429])
        spillgate.die()
        assert statuses() == [200, 429, 500]

    def test_a_node_without_a_share_limits_only_under_allow(self, without_share, make, strategy):
        address = without_share().address
        for choice, statuses in [("allow", [200, 200, 200, 429]), ("deny", [429] * 4), ("error", [500] * 4)]:
            app = make(address, unavailable=choice, strategy=strategy)
            assert [get(app, choice).status_code for _ in range(4)] == statuses


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_flask_deducts_after_the_response_and_follows_unavailable(daemon, strategy):
    spillgate = daemon()
    options = {"strategy": strategy, "default_limits_deduct_when": lambda _: True, "default_limits_cost": lambda: 2}
    apps = [flask_app(spillgate.address, unavailable=choice, **options) for choice in ("allow", "deny")]
    assert [get(app, "ann").status_code for app in apps] == [200, 429]
    spillgate.die()
    assert [get(app, "bob").status_code for app in apps] == [200, 429]


def test_a_reset_reaches_other_storages_with_the_same_prefix(daemon):
    uri, limit = f"spillgate://{daemon().address}", parse("1/hour")
    storages = [storage_from_string(uri, timeout=5, key_prefix=prefix) for prefix in ("shop", "shop", "blog")]
    first, second, other = map(STRATEGIES["fixed-window"], storages)
    assert [limiter.hit(limit, "ann") for limiter in (first, second, other)] == [True, False, True]
    storages[0].reset()
    until("the reset is noticed", lambda: second.test(limit, "ann"))
    assert storage_from_string(uri, timeout=5, key_prefix="blog").get(limit.key_for("ann")) == 1


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_a_reset_returns_the_number_of_keys(daemon, strategy):
    storage = storage_from_string(f"spillgate://{daemon().address}", timeout=20)
    assert isinstance(storage, TimestampedSlidingWindow)
    limiter, limit = STRATEGIES[strategy](storage), parse("5/year")
    for key in ["ann", "ann", "bob", "eve"]:
        limiter.hit(limit, key)
    limiter.test(limit, "only tested")
    limiter.clear(limit, "eve")
    storage.incr("brief", 0.05)
    counted = time.monotonic()
    until("the brief count has ended", lambda: time.monotonic() > counted + 0.051)
    assert [storage.reset(), storage.reset()] == [2, 0]


def test_a_storage_reports_its_decisions_without_the_daemon(daemon, caplog):
    spillgate, errors = daemon(), []
    storage = storage_from_string(f"spillgate://{spillgate.address}", unavailable="allow", on_unavailable=errors.append)
    spillgate.die()
    assert all(STRATEGIES["fixed-window"](storage).hit(parse("1/hour"), "ann") for _ in range(3))
    assert (storage.unavailable_count, len(errors), caplog.text.count("`unavailable` decides")) == (3, 3, 1)


def test_a_storage_counts_any_key_and_reports_errors(daemon):
    spillgate = daemon()
    uri = f"spillgate://{spillgate.address}"
    storage = storage_from_string(uri, timeout=5, unavailable="error", wrap_exceptions=True)
    assert [storage.incr("any", 60, 2), storage.incr("any", 60), storage.get("any")] == [2, 3, 3]
    assert 0 < storage.get_expiry("any") - time.time() <= 60
    assert storage.check()
    spillgate.die()
    assert not storage.check()
    with pytest.raises(StorageError):
        storage.get("any")
    with pytest.raises(TypeError, match="socket_timeout"):
        storage_from_string(uri, socket_timeout=1)
    with pytest.raises(ValueError, match="must be allow"):
        storage_from_string(uri, unavailable="alow")


def test_django_throttles_deny_above_their_rates(daemon, django_client):
    spillgate = daemon()
    django_client(spillgate.url)
    from rest_framework.test import APIClient

    def statuses(path, times, address):
        return [APIClient().get(path, REMOTE_ADDR=address).status_code for _ in range(times)]

    assert statuses("/wide", 4, "192.0.2.1") == [200, 200, 200, 429]
    assert statuses("/narrow", 2, "192.0.2.2") == [200, 429]
    denied = APIClient().get("/wide", REMOTE_ADDR="192.0.2.1")
    assert 1 <= int(denied.headers["Retry-After"]) <= 120
    assert "throttled" in json.loads(denied.content)["detail"]
    spillgate.die()
    assert statuses("/wide", 1, "192.0.2.1") == [429]
    assert statuses("/wide", 4, "192.0.2.3") == [200, 200, 200, 429]


@pytest.mark.parametrize(("proxies", "passed"), [({}, 3), ({"NUM_PROXIES": 0}, 3), ({"NUM_PROXIES": 1}, 9)])
def test_django_reads_x_forwarded_for_only_behind_a_named_proxy(daemon, django_client, proxies, passed):
    django_client(daemon().url)
    from rest_framework.test import APIClient

    with override_settings(REST_FRAMEWORK={**settings.REST_FRAMEWORK, **proxies}):
        statuses = [APIClient().get("/wide", HTTP_X_FORWARDED_FOR=f"192.0.2.{n}").status_code for n in range(9)]
    assert statuses.count(200) == passed


def operate(nodes, allows, key_part):
    """Run an operator's commands at the last node. `allows` sends one request under a limit of 3."""

    def command(*arguments):
        subprocess.run([os.environ["SPILLGATE"], *arguments, "--addr", nodes[-1].url], check=True, capture_output=True)

    def used_up():
        return not all(allows() for _ in range(4))

    assert [allows() for _ in range(5)] == [True, True, True, False, False]
    [row] = [row for row in nodes[-1].get("/v1/denials")["denials"] if key_part in row["key"]]
    assert row["count"] == 2

    command("limit", "off", row["limit"])
    until("the limit is off", allows)
    assert not used_up()
    command("ban", "set", row["limit"], row["key"], "--for", "1h")
    until("the key is banned", lambda: not allows())

    command("limit", "on", row["limit"])
    until("the limit is on", lambda: "off" not in nodes[0].get("/v1/limits"))
    command("reset", row["limit"], row["key"])
    until("the key is reset", allows)
    assert used_up()


def test_django_obeys_an_operator_at_any_node(nodes, django_client):
    django_client(nodes[0].url)
    from rest_framework.test import APIClient

    # the framework puts the address's hash into the key
    address_hash = hashlib.sha256(b"192.0.2.77").hexdigest()
    operate(nodes, lambda: APIClient().get("/wide", REMOTE_ADDR="192.0.2.77").status_code == 200, address_hash)


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_limits_obeys_an_operator_at_any_node(nodes, strategy):
    limiter = STRATEGIES[strategy](storage_from_string(f"spillgate://{nodes[0].address}", timeout=10))
    operate(nodes, lambda: limiter.hit(parse("3/year"), f"operated-{strategy}"), f"operated-{strategy}")
