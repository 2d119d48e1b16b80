"""A plugin for pytest. It gives each test of an application its own counts, at a real node."""

import os
import re
import secrets
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from . import route
from .calls import Call
from .client import Client
from .endpoint import Endpoint
from .types import SpillgateError

TIMEOUT = 10
"""In seconds. With the usual timeout, requests would pass undecided on a busy machine."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("spillgate_config", "a configuration file with the limits for the node of the tests")


@pytest.fixture(scope="session")
def spillgate_url(pytestconfig: pytest.Config) -> Iterator[str]:
    """The address of the node in `SPILLGATE_TEST_URL`, or else of a new one on a free port."""
    if url := os.environ.get("SPILLGATE_TEST_URL"):
        yield url
        return

    config = pytestconfig.getini("spillgate_config")
    with _serve(["--config", str(pytestconfig.rootpath / config)] if config else []) as url:
        yield url


@pytest.fixture
def spillgate_limits(spillgate_url: str) -> Iterator[Client]:
    """Make all clients and stores of this process send to that node, with a new prefix. The value is such a client."""
    endpoint = Endpoint(spillgate_url, os.environ.get("SPILLGATE_TEST_TOKEN"), None)
    route.of_test = route.Route([endpoint], TIMEOUT, f"test-{secrets.token_hex(8)}:")
    try:
        with closing(Client(spillgate_url, unavailable="error")) as client:
            _wait_until_ready(client)
            yield client
    finally:
        route.of_test = None


def _wait_until_ready(client: Client) -> None:
    """Wait while the node starts. Raise if there is none, because the test would run without limits."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            client._content(Call("GET", "/readyz"))
            return
        except SpillgateError as error:
            if error.status != 503 or time.monotonic() > deadline:
                raise
        time.sleep(0.01)


@contextmanager
def _serve(arguments: list[str]) -> Iterator[str]:
    program = os.environ.get("SPILLGATE_TEST_PROGRAM") or "spillgate"
    command = [program, "serve", "--http", "127.0.0.1:0", *arguments]
    # such variables could make the node join a real cluster
    environment = {name: value for name, value in os.environ.items() if not name.startswith("SPILLGATE_")}
    try:
        process = subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, encoding="utf-8")
    except OSError as error:
        remedy = "install spillgate, or set SPILLGATE_TEST_PROGRAM or SPILLGATE_TEST_URL"
        raise RuntimeError(f"can't run {program}: {remedy}") from error

    with process:
        try:
            yield _read_url(process)
        finally:
            process.kill()


def _read_url(process: subprocess.Popen[str]) -> str:
    assert process.stderr
    log = ""
    for line in process.stderr:
        if listening := re.search(r'listening.*http="([^"]+)"', line):
            return f"http://{listening[1]}"
        log += line
    raise RuntimeError(f"spillgate did not start: {log}")
