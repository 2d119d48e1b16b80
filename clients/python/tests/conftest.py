"""Starts real daemons for the tests that need them."""

import asyncio
import functools
import json
import os
import re
import signal
import socket
import ssl
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

import django
import httpx2 as httpx
import pytest
import uvicorn
from django.conf import settings

from spillgate import AsyncClient, Client, retries

# a lease that leaks outlasts every test
CONFIG = """
[[limit]]
name = "jobs"
concurrency = 1
lease_ttl = "1h"
plan = [{ name = "gold", concurrency = 2 }]
[[limit]]
name = "tokens"
rate = "1000/year"
lease_ttl = "1h"
"""


class Daemon:
    def __init__(self, *arguments: str) -> None:
        storage = [] if "--data-dir" in arguments else ["--memory-only"]
        command = [os.environ["SPILLGATE"], "serve", *storage, *arguments]
        self.process = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
        assert self.process.stderr
        log = ""
        while not (listening := re.search(r'listening.*http="([^"]+)"', log)):
            line = self.process.stderr.readline()
            assert line, f"the daemon ended: {log}"
            log += line
        self.log = log
        self.tls: ssl.SSLContext | None = None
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
        urllib.request.urlopen(urllib.request.Request(f"{self.url}/v1/drain", method="POST"), context=self.tls).close()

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


@pytest.fixture(autouse=True)
def end_retries() -> Iterator[None]:
    """Give up the retries that a test has left open. They would write to the log of a later test."""
    yield
    for of_client in list(retries._all):
        of_client.finish(deadline=time.monotonic())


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


@pytest.fixture
def without_share(configured, tmp_path) -> Iterator[Callable[..., Daemon]]:
    """Start a node with this configuration whose seed is silent. It responds to checks with 503."""
    secret = write_secret(tmp_path)
    with socket.socket(type=socket.SOCK_DGRAM) as seed:
        seed.bind(("127.0.0.1", 0))
        cluster = ["--cluster-listen", "127.0.0.1:0", "--seed", f"127.0.0.1:{seed.getsockname()[1]}"]
        yield lambda config="", *more: configured(config, *cluster, "--secret-file", str(secret), *more)


def write_secret(folder: Path) -> Path:
    secret = folder / "secret"
    secret.touch(0o600)
    secret.write_bytes(subprocess.check_output([os.environ["SPILLGATE"], "secret"]))
    return secret


def blocks(page: str, language: str = "python", section: str = "") -> list[str]:
    """Return the code on a page of the manual, from the heading `section` on."""
    text = Path(os.environ["DOCS"], page).read_text()
    return re.findall(f"```{language}\n(.*?)```", text[text.index(f"# {section}") :], re.DOTALL)


def run_code(code: str, **names) -> dict:
    """Run code of the manual, and return its names. Its clients get a timeout that suffices on a busy machine."""
    names["__name__"] = __name__
    exec(re.sub(r"Client\((timeout=1, )?", "Client(timeout=20, ", code), names)
    return names


def until(what: str, holds: Callable[[], bool]) -> None:
    end = time.monotonic() + 20
    while not holds():
        assert time.monotonic() < end, f"never: {what}"
        time.sleep(0.002)


@pytest.fixture
def run():
    """Return a function that runs a coroutine in an event loop, which goes on between the calls."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()

    async def finish():
        for task in (others := asyncio.all_tasks() - {asyncio.current_task()}):
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)

    yield lambda coroutine: asyncio.run_coroutine_threadsafe(coroutine, loop).result()
    asyncio.run_coroutine_threadsafe(finish(), loop).result()
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


@pytest.fixture
def threads():
    pool = ThreadPoolExecutor(10)
    yield pool
    pool.shutdown(wait=False)


@pytest.fixture
def serve():
    """Return a function that serves an app, and returns a client for it."""
    servers = []

    def start(app):
        listener = socket.create_server(("127.0.0.1", 0))
        server = uvicorn.Server(uvicorn.Config(app, log_level="critical", timeout_graceful_shutdown=1))
        servers.append((server, threading.Thread(target=server.run, args=[[listener]])))
        servers[-1][1].start()
        # uvicorn closes a connection after an exception
        url, headers = f"http://127.0.0.1:{listener.getsockname()[1]}", {"connection": "close"}
        return httpx.Client(base_url=url, headers=headers, timeout=30, trust_env=False)

    yield start
    for server, thread in servers:
        server.should_exit = True
        thread.join()


def make_certificates(folder: Path) -> None:
    """Write an authority `ca`, and the certificates `api` and `client` that it has signed."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    leaf = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
    for name, more in [("ca", "-addext keyUsage=keyCertSign"), ("api", leaf), ("client", leaf)]:
        command = f"{new} -subj /CN={name} -out {name}.pem -keyout {name}.key {more}"
        subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)


@pytest.fixture(params=["name", "tls", "unix"])
def route(request, configured, tmp_path) -> SimpleNamespace:
    """A `daemon` with CONFIG, and the `url` and `options` of a client that reaches it in each way in turn."""
    options = {"timeout": 20}
    if request.param == "tls":
        make_certificates(tmp_path)
        options["tls"] = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    http = {"name": "", "tls": "tls = { cert = 'api.pem', key = 'api.key' }", "unix": f"unix = '{tmp_path}/s'"}
    started = configured(f"[http]\n{http[request.param]}\n{CONFIG}")
    by_name = started.url.replace("127.0.0.1", "localhost")
    url = {"name": by_name, "tls": f"https://{started.address}", "unix": f"unix:{tmp_path}/s"}[request.param]
    if request.param == "tls":
        started.url, started.tls = url, options["tls"]
    return SimpleNamespace(daemon=started, url=url, options=options)


def sockets() -> set[str]:
    """Return the sockets that this process has open."""
    links = set()
    for descriptor in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            links.add(os.readlink(descriptor))
    return {link for link in links if link.startswith("socket:")}


@pytest.fixture(params=["threads", "asyncio"])
def checker(request, run) -> Callable[..., SimpleNamespace]:
    """Make a client of each kind in turn. Any thread can call its `check`, and `many` makes checks at once."""

    def of_threads(*arguments, **options):
        client = Client(*arguments, **options)

        def many(checks):
            start = threading.Barrier(len(checks))
            with ThreadPoolExecutor(len(checks)) as threads:
                return list(threads.map(lambda check: (start.wait(), client.check(*check))[1], checks))

        return SimpleNamespace(client=client, check=client.check, many=many)

    def of_asyncio(*arguments, **options):
        client = AsyncClient(*arguments, **options)

        async def many(checks):
            return await asyncio.gather(*(client.check(*check) for check in checks))

        def check(*arguments, **options):
            return run(client.check(*arguments, **options))

        return SimpleNamespace(client=client, check=check, many=lambda checks: run(many(checks)))

    return of_threads if request.param == "threads" else of_asyncio


class AwaitedClient:
    """An AsyncClient whose methods can be called like those of a Client."""

    def __init__(self, runner, *arguments, **options):
        self.runner = runner
        self.client = AsyncClient(*arguments, **options)

    def __getattr__(self, name):
        async def call(*arguments, **options):
            result = getattr(self.client, name)(*arguments, **options)
            return [item async for item in result] if name.startswith("list_") else await result

        return lambda *arguments, **options: self.runner.run(call(*arguments, **options))


@pytest.fixture(params=[Client, AsyncClient])
def client(request):
    """Return a constructor for each of the two clients in turn."""
    if request.param is Client:
        yield Client
    else:
        with asyncio.Runner() as runner:
            yield functools.partial(AwaitedClient, runner)


class Awaited:
    """An AsyncLease that can be used like a Lease."""

    def __init__(self, run, lease):
        self.run, self.lease = run, lease

    def __enter__(self):
        self.run(self.lease.__aenter__())
        return self

    def __exit__(self, *error):
        self.run(self.lease.__aexit__(*error))

    def __getattr__(self, name):
        member = getattr(self.lease, name)
        return (lambda *arguments: self.run(member(*arguments))) if callable(member) else member


@pytest.fixture
def kinds(run):
    """For each client, a function that makes one and returns its method `lease`."""

    def of_threads(url, timeout=20, **options):
        return Client(url, timeout=timeout, **options).lease

    def of_asyncio(url, timeout=20, **options):
        client = AsyncClient(url, timeout=timeout, **options)
        return lambda *arguments, **terms: Awaited(run, client.lease(*arguments, **terms))

    return {"threads": of_threads, "asyncio": of_asyncio}


@pytest.fixture(params=["threads", "asyncio"])
def leases(request, kinds):
    return kinds[request.param]


@contextmanager
def running_cluster(folder: Path, size: int, *more: str) -> Iterator[list[Daemon]]:
    secret = write_secret(folder)
    arguments = ["--cluster-listen", "127.0.0.1:0", "--secret-file", str(secret)] if size > 1 else []
    daemons: list[Daemon] = []
    try:
        for i in range(size):
            daemons.append(Daemon("--http", "127.0.0.1:0", "--node-id", f"n{i}", *arguments, *more))
            if size > 1:
                arguments += ["--seed", re.findall(r'cluster="([^"]+)"', daemons[-1].log)[0]]
                until("the nodes have met", lambda: all(each.has_met(len(daemons)) for each in daemons))
        yield daemons
    finally:
        for started in daemons:
            started.die()


@pytest.fixture(scope="module", params=[1, 3], ids=["one node", "three nodes"])
def nodes(request, tmp_path_factory) -> Iterator[list[Daemon]]:
    """A cluster that the tests of a module share."""
    with running_cluster(tmp_path_factory.mktemp("cluster"), request.param) as daemons:
        yield daemons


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
