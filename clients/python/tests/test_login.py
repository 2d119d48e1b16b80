"""Runs the manual's recipe "Five attempts, then a ban" on one node and on three."""

import os
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from types import SimpleNamespace

import pytest
from conftest import blocks, run_code, until

from spillgate import Client, Refused

ANN = SimpleNamespace(id=1)
# like a database that ignores accents
USERS = {"ann@example.com": ANN, "änn@example.com": ANN}


def block(language):
    return blocks("recipes/common-limits.md", language, "Five attempts, then a ban")[0]


def recipe():
    return run_code(block("python"), find_user=USERS.get, verify=verify, SECRET=b"shared")


def verify(user, password):
    # a hash takes time, so that logins overlap
    time.sleep(0.05)
    return user and password == "right"


def attempt(client, email, password, turns=None):
    names = recipe()
    names["spillgate"], names["turns"] = client, turns or client
    try:
        return "right" if names["log_in"](email, password) else "wrong"
    except Refused:
        return "denied"


def at_once(clients, emails, password):
    with ThreadPoolExecutor(len(emails)) as threads:
        return sorted(threads.map(attempt, cycle(clients), emails, cycle([password])))


@pytest.fixture(params=[1, 3], ids=["one node", "three nodes"])
def clients(request, configured, tmp_path):
    (tmp_path / "secret").touch(0o600)
    (tmp_path / "secret").write_bytes(subprocess.check_output([os.environ["SPILLGATE"], "secret"]))
    config = block("toml") + "[cluster]\nlisten = '127.0.0.1:0'\nsecret_file = 'secret'\nstale_after = '10s'"

    first = configured(config, "--node-id", "n0")
    seed = re.findall(r'cluster="([^"]+)"', first.log)[0]
    nodes = [first, *(configured(config, "--node-id", f"n{n}", "--seed", seed) for n in range(1, request.param))]
    until("the nodes have met", lambda: all(node.has_met(len(nodes)) for node in nodes))
    return [Client(node.url, timeout=20, unavailable="error") for node in nodes]


@pytest.mark.parametrize("typos", [0, 4])
def test_six_right_logins_at_once_pass(clients, typos):
    for _ in range(typos):
        assert attempt(clients[0], "ann@example.com", "typo") == "wrong"

    assert at_once(clients, ["ann@example.com"] * 6, "right") == ["right"] * 6
    assert not [ban for client in clients for ban in client.list_bans()]


@pytest.mark.parametrize("names", [["ann", "Ann", " ANN", "änn"], ["nobody", "Nobody", " NOBODY", "noBody"]])
def test_guesses_at_once_get_five_attempts_in_all_spellings(clients, names):
    emails = [f"{name}@example.com" for name in names] * 5
    assert at_once(clients, emails, "guess") == ["denied"] * 15 + ["wrong"] * 5

    until("each node has the ban", lambda: all(list(client.list_bans("login")) for client in clients))
    assert attempt(clients[0], emails[0], "right") == "denied"
    assert not [ban for ban in clients[0].list_bans("login") if names[0] in ban["key"]]


def test_in_an_outage_right_logins_pass_and_guesses_stay_limited(configured, monkeypatch):
    node = configured(block("toml"))
    monkeypatch.setenv("SPILLGATE_URLS", node.url)
    names = recipe()

    def attempts(password):
        return [attempt(names["spillgate"], "ann@example.com", password, names["turns"]) for _ in range(6)]

    assert attempts("right") == ["right"] * 6

    node.die()
    assert attempts("right") == ["right"] * 6
    assert attempts("guess") == ["wrong"] * 5 + ["denied"]
