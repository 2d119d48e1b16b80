"""The situations of the manual's table that concern a rule's entries with `status`."""

import json
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import count

from application import ROOT, Application
from far_nodes import cluster
from gateways import SORRY
from servers import (
    BEFORE_ERROR_PAGE,
    ERROR_HEADERS,
    ERROR_PAGE,
    TOKEN,
    daemon,
    free_port,
    request,
    stop,
    until,
    until_always,
)
from situations import ask_node, is_denied, send_wrong_password, situation
from website import basic, before_website

REPORTING = ("keyed", "long timeout", "reports", "token", "protected")
SHIPPED = ("keyed", "reports")
WITH_SECOND = ("keyed", "long timeout", "reports", "second")

BURST = 5
NO_REFILL = f"rate = '{BURST}/365d'"
LOGINS = "method = ['POST'], path = '/session', status = [401, 403]"


def rules(entry=LOGINS, limit=NO_REFILL):
    """The limits and rules for all gateways. `limit` has lines for the limit `failures`."""
    # the other entry adds `RateLimit`, which shows that the node has decided
    entries = f"[{{ limit = 'failures', key = ['header:x-api-key'], secret = false, {entry} }}, {{ limit = 'all' }}]"
    text = f"[[limit]]\nname = 'failures'\naccuracy = 'strict'\n{limit}\n[[limit]]\nname = 'all'\nrate = '1M/s'\n"
    for name, settings in {"web": "", "other": "", "traefik": "trusted_hops = 2"}.items():
        text += f"[[rule]]\nname = '{name}'\nlimits = {entries}\n{settings}\n"
    return text


def await_decisions(app, ports):
    """Waits until the gateway asks the node with these ports."""

    def is_asked():
        app.get()
        return json.loads(request(ports["http"], "/v1/top").body)["keys"]

    until("the gateway asks the node", is_asked)


@contextmanager
def node(app, text=None, ports=None, program=None):
    """Runs a daemon with this configuration for the gateway."""
    ports = ports or app.daemon_ports
    config = app.directory / "node.toml"
    config.write_text(text or rules())
    token = TOKEN if "token" in app.variations else None
    with daemon(ports, None, token, ("--config", config), program) as process:
        await_decisions(app, ports)
        yield process


@contextmanager
def three_nodes(app, limit=NO_REFILL):
    """Yields three instances of the gateway. Each asks its own node of one cluster."""
    with ExitStack() as stack:
        apps = [app, *(Application(app.integration, stack, *app.variations) for _ in range(2))]
        nodes = {f"n{n}": one.daemon_ports for n, one in enumerate(apps)}
        udp_ports = [free_port() for _ in apps]
        addresses = [f"127.0.0.1:{port}" for port in udp_ports]
        # on a busy machine, a node must not take its peers for silent
        settings = "stale_after = '10s'"
        stack.enter_context(cluster(app.directory, rules(limit=limit), nodes, udp_ports, addresses, settings))

        for one in apps:
            await_decisions(one, one.daemon_ports)
        yield apps


def log_in(app, user, password="wrong", path="/session", headers=None):
    return request(app.ports["8080"], path, "POST", password, {"x-api-key": user, **(headers or {})})


def failures(app, user, port=None):
    """How many failures of this user a node has counted."""
    response = request(port or app.daemon_ports["http"], f"/v1/keys/failures/{user}")
    return round(BURST - json.loads(response.body)["level"])


def await_failures(apps, user, count):
    """Waits until the nodes of all these gateways have counted a report, which may come after its response."""
    until(f"{user} has {count} failures", lambda: all(failures(app, user) == count for app in apps))


def lacks_reports(app):
    """Whether the node has the finding of `doctor` about a gateway that does not report."""
    return "does not report statuses" in json.dumps(ask_node(app, "GET", "/v1/doctor"))


def guess(apps, user):
    """Sends wrong passwords to the gateways in turn, and describes the result."""
    for n in range(BURST):
        response = log_in(apps[n % len(apps)], user)
        assert response.status == 401, f"guess {n}: {response.status}"
        if lacks_reports(apps[0]):
            return "not counted, and `doctor` says so"
        await_failures(apps, user, n + 1)

    denials = [is_denied(log_in(app, user)) for app in apps]
    return "denied after the fifth" if all(denials) else f"denied: {denials}"


@situation("A rule allows five failed logins, and a client logs in thirty times.", REPORTING)
def right_logins(app):
    with three_nodes(app) as apps:
        responses = [log_in(apps[n % 3], "ann", "right") for n in range(30)]
        assert not any("spillgate-report" in response.headers for response in responses), "the visitor sees the header"
        assert all(failures(one, "ann") == 0 for one in apps)
        return "all pass" if all(response.status == 200 for response in responses) else "some are denied"


@situation("A rule allows five failed logins, and a client guesses at three nodes.", REPORTING)
def wrong_logins(app):
    with three_nodes(app) as apps:
        return guess(apps, "eve")


@situation("The same, and the node requires an access token.", REPORTING)
def with_token(app):
    with node(app):
        return guess([app], "eve")


@situation("The same, and the node is down, and you have named a second one.", WITH_SECOND)
def with_second_node(app):
    ports = {"http": app.ports["8480"], "resp": free_port()}
    with node(app, ports=ports):
        until_always("the second node decides each time", lambda: "ratelimit" in app.get().headers)

        for n in range(1, BURST + 1):
            assert log_in(app, "eve").status == 401
            until("the second node counts", lambda n=n: failures(app, "eve", ports["http"]) == n)
        return "denied after the fifth" if is_denied(log_in(app, "eve")) else "not denied"


@situation("A rule counts status 401, and the gateway itself rejects a password.", REPORTING)
def gateways_own_rejection(app):
    with node(app, rules("status = [401]")):
        assert send_wrong_password(app, "eve", "/private").status == 401

        # this report is sent after the one in question
        log_in(app, "later")
        await_failures([app], "later", 1)
        if app.integration.name == "Apache":
            # but by another thread
            await_failures([app], "eve", 1)
        return "counted" if failures(app, "eve") == 1 else "not counted"


def is_error_page(response):
    has_headers = all(response.headers.get_all(name) == [value] for name, value in ERROR_HEADERS.items())
    has_ours = any(name.lower().startswith("spillgate") for name in response.headers)
    return (response.status, response.body) == (401, ERROR_PAGE) and has_headers and not has_ours


@situation("The application sends an error page, and the node takes the report, hangs or is down.", SHIPPED)
def error_page(app):
    def kill(process):
        process.send_signal(signal.SIGKILL)
        process.wait()

    def drain(_):
        ask_node(app, "POST", "/v1/drain")

    responses = []
    for fault in (lambda _: None, drain, stop, kill):
        with node(app) as process:
            # the fault begins between the check and its report, and lasts for the second request
            BEFORE_ERROR_PAGE[app.ports["3000"]] = lambda fault=fault, process=process: fault(process)
            responses += [log_in(app, "eve"), log_in(app, "eve")]

    changed = [response for response in responses if not is_error_page(response)]
    return f"changed: {changed}" if changed else "arrives unchanged"


def bans(app):
    return ask_node(app, "GET", "/v1/bans")["bans"]


@situation("A burst of wrong passwords ends in a ban, and the right one comes after that ban.", REPORTING)
def one_ban(app):
    # a token comes back during the first ban, but not during the burst
    limit = f"rate = '1/5s'\nburst = {BURST}\nban = {{ after = 1, for = ['6s', '1h'] }}"
    with three_nodes(app, limit) as apps:
        with ThreadPoolExecutor(6) as threads:
            list(threads.map(lambda one: log_in(one, "eve"), apps * 6))
        until("a guess is denied", lambda: is_denied(log_in(app, "eve")))
        until("all nodes have the ban", lambda: all(map(bans, apps)))

        # the second ban would outlast this wait
        until("the ban ends", lambda: not any(map(bans, apps)))
        statuses = [log_in(one, "eve", "right").status for one in apps]
        return "passes, without another ban" if statuses == [200] * 3 and not any(map(bans, apps)) else f"{statuses}"


def count_after_later_report(app, user):
    """How many failures of this user are counted once a later request for a missing page has been reported."""
    app.get("later", "/missing")
    await_failures([app], "later", 1)
    return failures(app, user)


@situation("A rule counts status 404, and the gateway replaces the application's page with its own.", REPORTING)
def own_error_page(usual):
    integration = usual.integration
    with before_website(integration, integration.edits["error page"]) as app, node(app, rules("status = [404]")):
        for n in range(1, 3):
            response = app.get("eve", "/missing")
            assert (response.status, response.body) == (404, SORRY), response
            await_failures([app], "eve", n)
        return "counted once" if count_after_later_report(app, "eve") == 2 else "counted twice"


def get_cached(app, user):
    """Unlike `app.get`, it asks for the same address for each user."""
    return request(app.ports["8080"], "/cached", headers={"x-api-key": user})


@situation("The gateway has a page in its cache.", REPORTING)
def cached_page(usual):
    integration = usual.integration
    with before_website(integration, integration.edits["cache"]) as app, node(app, rules("path = '/cached'")):
        # HAProxy and Apache store a page only after they have sent it
        users = map(str, count())
        until("the cache responds", lambda: len({get_cached(app, next(users)).body for _ in range(2)}) == 1)
        *passed, last = [get_cached(app, "ann") for _ in range(BURST + 1)]

    assert len({response.body for response in passed}) == 1, "the cache does not respond"
    if not is_denied(last):
        return "not counted"

    left = [re.findall(r'"failures";a=(\d+)', str(response.headers)) for response in passed]
    is_current = left == [[str(n)] for n in reversed(range(BURST))]
    return "limited, with the current `RateLimit`" if is_current else f"limited, with these tokens left: {left}"


def scanners_recipe():
    """The limits on the manual's page. `misses` does not refill, so that a test can count its tokens."""
    text = (ROOT / "docs/recipes/scanners.md").read_text().split("```toml\n")[1].split("```")[0]
    # this shows that the node has decided
    text += "[[rule.limits]]\nlimit = 'all'\n[[limit]]\nname = 'all'\nrate = '1M/s'\n"
    return text.replace('"20/m"', '"20/365d"')


def await_tokens(app, limit, tokens):
    """Waits until this machine's address has so many whole tokens."""
    # Envoy replaces 127.0.0.1 with its own address
    address = next(row["key"] for row in ask_node(app, "GET", "/v1/top")["keys"] if row["limit"] == "all")
    path = f"/v1/keys/{limit}/{address}"
    until(f"{limit} has {tokens} tokens", lambda: int(ask_node(app, "GET", path)["level"]) == tokens)


@situation(
    "The recipe for scanners is in use, and a client sends its password only after a Basic challenge.", REPORTING
)
def basic_challenge(usual):
    with before_website(usual.integration) as app, node(app, scanners_recipe()):

        def status_for(password):
            challenge = app.get(path="/members")
            assert (challenge.status, "www-authenticate" in challenge.headers) == (401, True), challenge
            return app.get(path="/members", headers=basic(password)).status

        if {status_for("right") for _ in range(30)} != {200}:
            return "the right password is denied"

        for n in range(1, BURST + 1):
            assert status_for("wrong") == 401
            await_tokens(app, "failed-logins", BURST - n)
        return "only wrong passwords count" if status_for("wrong") == 429 else "wrong passwords are not limited"
