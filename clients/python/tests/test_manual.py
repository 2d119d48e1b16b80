"""Runs the code of the README and of the pages on Python and `spillgate run`, with a node and after its death."""

import ast
import os
import shlex
import subprocess
from types import SimpleNamespace

import flask_limiter
import pytest
import slowapi
from conftest import CONFIG, blocks, run_code
from fastapi import FastAPI, Request
from fastapi.testclient import TestClient
from flask import Flask
from slowapi.middleware import SlowAPIMiddleware

from spillgate import Client


def code(section, number=0):
    return blocks("integrations/python.md", section=section)[number]


@pytest.fixture
def node(configured, monkeypatch):
    started = configured(f"{CONFIG}[[limit]]\nname = 'api'\nrate = '1/d'")
    monkeypatch.setenv("SPILLGATE_URLS", started.url)
    # The storages of the page have the default timeout, which is too short for a busy machine.
    monkeypatch.setitem(Client.__init__.__kwdefaults__, "timeout", 20)
    return started


def with_flask():
    app = Flask("app")
    names = {"app": app, "Limiter": flask_limiter.Limiter, "get_remote_address": lambda: "ann"}
    names = run_code(code("slowapi and Flask-Limiter", 1) + code("Logins"), **names)
    app.post("/")(names["limiter"].limit("5/hour")(lambda: "ok"))
    return app.test_client(), names


def with_slowapi():
    app = FastAPI()
    login = code("Logins").replace("app=app, ", "").replace("login()", "login(request: Request)")
    names = {"app": app, "Limiter": slowapi.Limiter, "get_remote_address": lambda: "ann", "Request": Request}
    names = run_code(code("slowapi and Flask-Limiter") + login, **names)
    app.state.limiter = names["limiter"]
    app.add_middleware(SlowAPIMiddleware)

    @app.post("/")
    @names["limiter"].limit("5/hour")
    def index(request: Request):
        return "ok"

    return TestClient(app), names


@pytest.mark.parametrize("make", [with_flask, with_slowapi])
def test_a_limiter_and_a_second_one_for_logins(node, make):
    web, _names = make()
    for path in ["/", "/login"]:
        assert [web.post(path).status_code for _ in range(6)] == [200] * 5 + [429]
    node.die()
    assert [web.post(path).status_code for path in ["/", "/login"]] == [200, 200]


def test_the_readme_limits_each_user(node):
    handle = run_code(blocks("../README.md")[0])["handle"]
    assert [handle(user)[0] for user in ["ann", "ann", "bob"]] == [200, 429, 200]
    node.die()
    assert handle("ann")[0] == 200


def test_the_package_limits(node, run):
    def allowed():
        names = {}
        run(eval(compile(code("The package `limits`"), "page", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names))
        return names["allowed"]

    assert [allowed() for _ in range(6)] == [True] * 5 + [False]
    node.die()
    assert allowed()


def test_the_throttle_for_logins(node, django_client):
    django_client(node.url)
    throttle = run_code(code("Logins", 1))["LoginThrottle"]
    request = SimpleNamespace(user=None, META={"REMOTE_ADDR": "192.0.2.1"}, headers={})

    assert [throttle().allow_request(request, None) for _ in range(6)] == [True] * 5 + [False]
    node.die()
    assert throttle().allow_request(request, None)


def test_a_check_and_leases_without_a_framework(node):
    def allowed():
        names = {"user": SimpleNamespace(id=1), "render": list, "ask_model": lambda: SimpleNamespace(tokens=7)}
        leases = code("Leases").replace("cost=4000", "cost=400")
        return run_code(code("Without a framework") + leases, **names)["decision"]["allowed"]

    assert [allowed(), allowed(), node.used("tokens", "acme")] == [True, False, 14]
    node.die()
    assert allowed()


def test_a_lease_for_each_request(node):
    app = FastAPI()
    app.get("/")(lambda: len(node.leases()) if node.process.poll() is None else "down")
    run_code(code("A lease for each ASGI request").replace('"streams"', '"jobs"'), app=app, customer=lambda _: "acme")

    with TestClient(app) as web:
        assert web.get("/").json() == 1
        node.die()
        assert web.get("/").json() == "down"


@pytest.mark.parametrize("section", ["One job at a time", "Once a day"])
def test_a_command_under_a_lease_does_not_start_in_an_outage(configured, section):
    node = configured(blocks("recipes/run.md", "toml", section)[0])
    _, *arguments, _script = shlex.split(blocks("recipes/run.md", "sh", section)[0])

    def outcome():
        command = [os.environ["SPILLGATE"], *arguments, "/bin/echo", "ran"]
        done = subprocess.run(command, env={"SPILLGATE_ADDR": node.address}, capture_output=True)
        return done.stdout, done.returncode == 0

    assert outcome() == (b"ran\n", True)
    node.die()
    assert outcome() == (b"", False)
