"""Starts real daemons for the tests that need them."""

import json
import os
import re
import signal
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import django
import pytest
from django.conf import settings


class Daemon:
    def __init__(self, *arguments: str) -> None:
        command = [os.environ["SPILLGATE"], "serve", *arguments]
        self.process = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
        assert self.process.stderr
        log = ""
        while not (listening := re.search(r'listening.*http="([^"]+)"', log)):
            line = self.process.stderr.readline()
            assert line, f"the daemon ended: {log}"
            log += line
        self.log = log
        self.address = listening[1]
        self.url = f"http://{self.address}"

    def has_met(self, size: int) -> bool:
        cluster = self.get("/v1/cluster")
        return cluster["state"] == "ready" and [member["state"] for member in cluster["members"]] == ["alive"] * size

    def get(self, path: str):
        with urllib.request.urlopen(self.url + path) as response:
            return json.load(response)

    def leases(self) -> list:
        return self.get("/v1/leases")["leases"]

    def used(self, limit: str, key: str) -> int:
        return self.get(f"/v1/keys/{limit}/{key}")["used"]

    def drain(self) -> None:
        urllib.request.urlopen(urllib.request.Request(f"{self.url}/v1/drain", method="POST")).close()

    def hang(self) -> None:
        self.process.send_signal(signal.SIGSTOP)
        threads = Path(f"/proc/{self.process.pid}/task")
        while not all(") T " in (thread / "stat").read_text() for thread in threads.iterdir()):
            time.sleep(0.001)

    def wake(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def die(self) -> None:
        self.process.kill()
        self.process.wait()


@pytest.fixture
def daemon() -> Iterator[Callable[..., Daemon]]:
    """Start a daemon with these arguments, on a free port."""
    daemons: list[Daemon] = []

    def start(*arguments: str, http: str = "127.0.0.1:0") -> Daemon:
        daemons.append(Daemon("--http", http, *arguments))
        return daemons[-1]

    yield start
    for started in daemons:
        started.die()


@pytest.fixture
def configured(daemon, tmp_path) -> Callable[..., Daemon]:
    """Start a daemon with this configuration."""

    def start(config: str, *arguments: str, **options: str) -> Daemon:
        (tmp_path / "spillgate.toml").write_text(config)
        return daemon("--config", str(tmp_path / "spillgate.toml"), *arguments, **options)

    return start


def until(what: str, holds: Callable[[], bool]) -> None:
    end = time.monotonic() + 20
    while not holds():
        assert time.monotonic() < end, f"never: {what}"
        time.sleep(0.002)


@pytest.fixture(scope="module", params=[1, 3], ids=["one node", "three nodes"])
def nodes(request, tmp_path_factory) -> Iterator[list[Daemon]]:
    """A cluster that the tests of a module share."""
    secret = tmp_path_factory.mktemp("cluster") / "secret"
    secret.touch(0o600)
    secret.write_bytes(subprocess.check_output([os.environ["SPILLGATE"], "secret"]))
    arguments = ["--cluster-listen", "127.0.0.1:0", "--secret-file", str(secret)] if request.param > 1 else []
    daemons: list[Daemon] = []
    try:
        for i in range(request.param):
            daemons.append(Daemon("--http", "127.0.0.1:0", "--node-id", f"n{i}", *arguments))
            if request.param > 1:
                arguments += ["--seed", re.findall(r'cluster="([^"]+)"', daemons[-1].log)[0]]
                until("the nodes have met", lambda: all(each.has_met(len(daemons)) for each in daemons))
        yield daemons
    finally:
        for started in daemons:
            started.die()


@pytest.fixture(scope="session")
def django_client() -> Callable[[str], None]:
    """Set Django up. The returned function points its throttles at a daemon."""
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        ROOT_URLCONF="django_urls",
        REST_FRAMEWORK={
            "DEFAULT_THROTTLE_CLASSES": [
                "spillgate.rest_framework.AnonRateThrottle",
                "spillgate.rest_framework.ScopedRateThrottle",
            ],
            "DEFAULT_THROTTLE_RATES": {"anon": "3/min", "narrow": "1/min"},
            "DEFAULT_AUTHENTICATION_CLASSES": [],
            "UNAUTHENTICATED_USER": None,
        },
    )
    django.setup()
    from spillgate.rest_framework import client

    def use(url: str) -> None:
        settings.SPILLGATE = {"url": url, "timeout": 20}
        client.cache_clear()

    return use
