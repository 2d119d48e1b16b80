"""Tests the option `accuracy` of the storages and throttles."""

from itertools import count
from types import SimpleNamespace

import pytest
from conftest import running_cluster, until
from limits import parse
from limits.storage import storage_from_string
from limits.strategies import STRATEGIES

import spillgate.limits  # noqa: F401 - registers the URI scheme
from spillgate import Client

LIMIT = 30


@pytest.fixture(params=[*STRATEGIES, "django"])
def hitter(request, django_client):
    """Return a function that makes a limiter at a node. The limiter says how many requests of a key it allows."""

    def of_limits(node, **options):
        limiter = STRATEGIES[request.param](storage_from_string(f"spillgate://{node.address}", timeout=20, **options))
        item = parse(f"{LIMIT}/year")
        return lambda key, times: sum(limiter.hit(item, request.param, key) for _ in range(times))

    def of_django(node, **options):
        django_client(node.url)
        from spillgate.rest_framework import SpillgateThrottle

        attributes = {"rate": f"{LIMIT}/day", "get_cache_key": lambda _, request, view: request.key, **options}
        throttle = type("Throttle", (SpillgateThrottle,), attributes)
        return lambda key, times: sum(throttle().allow_request(SimpleNamespace(key=key), None) for _ in range(times))

    return of_django if request.param == "django" else of_limits


@pytest.fixture(scope="module")
def survivor(tmp_path_factory):
    """One of two nodes, which has noticed the other's death. Daily limits continue only if the cluster says so."""
    with running_cluster(tmp_path_factory.mktemp("cluster"), 2, "--on-partition", "continue") as (left, dead):
        dead.die()
        client, rule, keys = Client(left.url, timeout=20), {"name": "whole", "rate": "100/d"}, count()
        until("the node continues", lambda: client.check(rule, next(keys), cost=100)["allowed"])
        yield left


def test_a_change_of_the_accuracy_keeps_the_count(nodes, hitter):
    assert hitter(nodes[0])("ann", 10) == 10
    assert hitter(nodes[0], accuracy="strict")("ann", 10) == 10
    assert hitter(nodes[0], accuracy="gossip")("ann", 5) == 5
    assert hitter(nodes[0], accuracy="bounded")("ann", 20) == 5


def test_only_a_limit_that_is_not_strict_continues_with_a_dead_nodes_share(survivor, hitter):
    assert hitter(survivor)("ann", LIMIT) == LIMIT
    assert hitter(survivor, accuracy="strict")("bob", LIMIT) == LIMIT / 2


def test_a_storage_rejects_an_unknown_accuracy():
    with pytest.raises(ValueError, match="must be strict, bounded or gossip"):
        storage_from_string("spillgate://", accuracy="exact")
