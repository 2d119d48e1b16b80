"""Brings about each situation of the manual's table, and describes the result in the words of that table."""

import hashlib
import json
import re
import signal
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path

from far_nodes import ROUND_TRIP, far_nodes
from servers import TOKEN, daemon, free_port, relay, request, stop, unavailable_node, until, until_always

# The variations of an application. Situations with the same variations share one.
USUAL = ("keyed", "long timeout", "token", "own limit", "protected")
SHIPPED = ("keyed",)
SHORT_TIMEOUT = ("keyed", "short timeout")
DENYING = ("keyed", "long timeout", "deny", "proxy")
# With `allow`, only a node denies. A library that counts by itself would hide that it asks none.
ALLOWING = ("keyed", "allow")
WITH_SECOND = ("keyed", "long timeout", "second", "allow")
SHIPPED_WITH_SECOND = ("keyed", "second", "allow")
BY_ADDRESS = ("by address", "allow")
SECURE = ("keyed", "long timeout", "token", "tls")

# Each key has two requests, except `blocked`. Envoy puts the descriptor's name in front of a key.
LIMIT = """rate = "2/365d"
algorithm = "fixed-window"
override = [{ key = "blocked", rate = "0/365d" }, { key = "user=blocked", rate = "0/365d" }]"""
STRICT_LIMIT = LIMIT + '\naccuracy = "strict"'
FLOOD = 8
# The first needs a password. Where a gateway can express it, the second also admits the office's network.
PROTECTED_PAGES = ("/private", "/private/office")

SITUATIONS = {}


def situation(text, variations=USUAL):
    def add(function):
        SITUATIONS[text] = (variations, function)

    return add


def limits(app, limit=LIMIT):
    """The limits and rules for the application, with these lines for the limit `api`."""
    text = (app.directory / "spillgate.toml").read_text().replace('rate = "60/m"', limit)
    # the situations look at whole keys
    return text.replace('"address"] }', '"address"], secret = false }')


def spend(app):
    """Waits until the application's node decides. The key `spent` then has no requests left."""
    until("a request passes", lambda: app.get("spent").status == 200)
    until("the daemon denies a request", lambda: is_denied(app.get("spent")))


@contextmanager
def node(app, ports=None, **options):
    """Runs a daemon for the application, and uses up the key `spent` there."""
    text = limits(app)
    if "tls" in app.variations:
        text += '[http]\ntls = { cert = "api.pem", key = "api.key" }\n'
    (app.directory / "node.toml").write_text(text)
    token = TOKEN if "token" in app.variations else None
    with daemon(
        ports or app.daemon_ports, None, token, ("--config", app.directory / "node.toml"), **options
    ) as process:
        spend(app)
        yield process


def second_node(app):
    return node(app, {"http": app.ports["8480"], "resp": free_port()})


def ask_node(app, method, path):
    response = request(app.daemon_ports["http"], path, method)
    assert response.status == 200, response.body
    return json.loads(response.body)


def reconfigure(app, pattern, new):
    """Replaces text in the configuration of the running daemon."""
    config = app.directory / "node.toml"
    draft = config.with_suffix(".new")
    draft.write_text(re.sub(pattern, new, config.read_text()))
    draft.replace(config)
    ask_node(app, "POST", "/v1/reload")


def is_denied(response):
    return response.status in (403, 429)


def outcome(*responses):
    """Describes responses that should all be alike."""
    return " or ".join(sorted({"passes" if one.status == 200 else f"status {one.status}" for one in responses}))


def outcome_with_headers(response):
    assert ("ratelimit" in response.headers) == ("ratelimit-policy" in response.headers), response.headers
    names = [f"`{name}`" for name in ("RateLimit", "Retry-After") if name in response.headers]
    return outcome(response) + (f", with {' and '.join(names)}" if names else "")


def outcome_for_spent_key(app):
    return outcome(app.get("spent"), app.get("spent"))


def is_limited(app, path="/", key="fresh"):
    denials = [is_denied(app.get(key, path)) for _ in range(3)]
    return "limited" if denials == [False, False, True] else f"denied: {denials}"


def best_of(attempts, attempt, wanted):
    """Calls `attempt` with 1, 2 and so on, until it returns `wanted`. Returns that, or else all results.

    With a shipped timeout, a node that is slow on a busy machine can spoil an attempt.
    """
    results = []
    for number in range(1, attempts + 1):
        results.append(attempt(number))
        if results[-1] == wanted:
            return wanted
    return "; ".join(dict.fromkeys(results))


def counted_key(app, key, headers=None):
    """Sends a request, and returns the key under which the daemon has counted it."""
    app.get(key, headers=headers)
    rows = [row for row in ask_node(app, "GET", "/v1/top")["keys"] if row["limit"] != "addresses"]
    keys = [row["key"] for row in rows if "spent" not in row["key"]]
    return " and ".join(keys) or "nothing"


@situation("A key is within its limit.")
def within_limit(app):
    with node(app):
        return outcome_with_headers(app.get("fresh"))


@situation("A key is over its limit.")
def over_limit(app):
    with node(app):
        return outcome_with_headers(app.get("spent"))


@situation("A key's rate is 0.")
def blocked(app):
    with node(app):
        return outcome_with_headers(app.get("blocked"))


def send_wrong_password(app, key, page):
    """A gateway protects `page` itself. Other integrations stand before an application's own login."""
    path = page if "protected" in app.integration.edits else "/login"
    return app.get(key, path, {"authorization": "Basic " + b64encode(b"staff:wrong").decode()})


@situation("A stranger asks for a protected page, also while the node is down.")
def stranger(app):
    with node(app):
        responses = [send_wrong_password(app, "stranger", page) for page in PROTECTED_PAGES]
    return outcome(*responses, *(send_wrong_password(app, "in-outage", page) for page in PROTECTED_PAGES))


@situation("A client keeps sending a wrong password.")
def wrong_passwords(app):
    with node(app):
        denials = [[is_denied(send_wrong_password(app, page, page)) for _ in range(3)] for page in PROTECTED_PAGES]
    if [False] * 3 in denials:
        return "not counted"
    return "limited" if denials == [[False, False, True]] * 2 else f"denied: {denials}"


@situation("A rule uses the query, a cookie and the user agent.")
def parts_of_request(app):
    with node(app):
        reconfigure(app, '"header:x-api-key"', '["query:key", "cookie:sid", "header:user-agent"]')
        key = counted_key(app, "k", {"cookie": "theme=dark; sid=s", "user-agent": "a, b"})
        return "counted by them" if key == "k|s|a, b" else f"counted as `{key}`"


@situation("A limit further in denies the request.")
def stacked_limits(app):
    with node(app):
        response = app.get("fresh", "/refused")
        is_shown = any('"login";a=0' in line for line in response.headers.get_all("ratelimit", []))
        return f"{outcome(response)}, {'with' if is_shown else 'without'} that limit's `RateLimit`"


for key in ("auth0|zoë", "192.0.2.1"):

    @situation(f"The key is `{key}`.")
    def spelling(app, key=key):
        with node(app):
            return f"counted as `{counted_key(app, key)}`"


@situation("The key has more than 1024 bytes.")
def long_key(app):
    key = "é" * 600
    digest = hashlib.sha256(key.encode()).hexdigest()
    with node(app):
        counted = counted_key(app, key)
        assert counted != "nothing"
        assert is_limited(app) == "limited"
        assert not is_denied(app.get(key + "1")) and not is_denied(app.get(key + "2")), "long keys share a count"
    forms = {digest: "its SHA-256", f"{key[:479]}#{digest}": "its beginning, `#` and its SHA-256"}
    return f"counted as {forms.get(counted, 'another hash')}"


@situation("The node requires an access token.")
def token(app):
    with node(app):
        return is_limited(app)


@situation("The node has TLS.", SECURE)
def tls(app):
    with node(app):
        return is_limited(app)


@situation("The access token is wrong.")
def wrong_token(app):
    with node(app) as process:
        Path(process.token_file).write_text(f"not-{TOKEN}")
        process.send_signal(signal.SIGHUP)
        until("the token is wrong", lambda: request(app.daemon_ports["http"], "/v1/limits").status == 401)
        return outcome_for_spent_key(app)


@situation("The node lacks the limit or the rule.")
def unknown_limit(app):
    with node(app):
        (app.directory / "node.toml").write_text('[[limit]]\nname = "apj"\nrate = "1/s"')
        ask_node(app, "POST", "/v1/reload")
        return outcome_for_spent_key(app)


@situation("The node's address responds only with 503.")
def unavailable(app):
    with node(app):
        pass
    with unavailable_node(app.daemon_ports["http"]):
        return outcome_for_spent_key(app)


@situation("The node is down.")
def down(app):
    with node(app):
        pass
    return outcome_for_spent_key(app)


@situation("The node is down, and you have chosen to deny.", DENYING)
def down_and_denying(app):
    with node(app):
        pass
    keys = map(str, range(10**9))
    # HAProxy's health check needs a moment
    until("a request is denied", lambda: app.get(next(keys)).status != 200)
    return outcome(app.get("fresh"))


@situation("The node is down, and you have named a second one.", WITH_SECOND)
def down_with_second(app):
    with node(app):
        pass
    with second_node(app):
        until_always("all requests go to the second node", lambda: is_denied(app.get("spent")))
        result = is_limited(app)
    until("a request passes without both", lambda: app.get("spent").status == 200)
    return result


@situation("The node hangs, and you have named a second one.", SHIPPED_WITH_SECOND)
def hanging_with_second(app):
    def is_limited_without_a_wait(key):
        begun = time.monotonic()
        denials = [is_denied(app.get(key)) for _ in range(20)]
        # half the time that these requests would take if each waited for a timeout of 1 s
        return denials == [False] * 2 + [True] * 18 and time.monotonic() - begun < 10

    keys = (f"new{n}" for n in count())
    with second_node(app), node(app) as process:
        stop(process)
        app.get("under-way")
        # on a busy machine, a request to the second node may run into a shipped timeout
        until("the second node decides without a wait", lambda: is_limited_without_a_wait(next(keys)))
        return "limited, after the requests that are under way"


@situation("The node is down, and a new key keeps sending requests.")
def down_and_counting(app):
    with node(app):
        pass
    denials = [is_denied(app.get("newcomer")) for _ in range(3)]
    return "limited" if denials == [False, False, True] else f"denied: {denials}"


@situation("The node is down, and a key had one request left.")
def down_and_going_on(app):
    with node(app):
        app.get("regular")
    denials = [is_denied(app.get("regular")) for _ in range(2)]
    return "one more passes" if denials == [False, True] else f"denied: {denials}"


@situation("The node is down, and you have chosen to allow.", ALLOWING)
def down_and_allowing(app):
    with node(app):
        pass
    return outcome_for_spent_key(app)


@situation("The node hangs.", SHIPPED)
def hanging(app):
    with node(app) as process:
        stop(process)
        begun = time.monotonic()
        result = outcome_for_spent_key(app)
        # far above each shipped timeout, and far below those that programs have by default
        return result if time.monotonic() - begun < 8 else f"{result} after a long wait"


@situation("The node responds after the timeout.", ALLOWING)
def late_response(app):
    with node(app) as process:
        stop(process)
        late = app.get("late")
        process.send_signal(signal.SIGCONT)
        # A client that takes the late response for the next one gives each request the decision of the one before.
        for key in ("one", "two"):
            until("the daemon decides again", lambda: is_denied(app.get("spent")))
            if is_denied(app.get(key)):
                return "a later request gets a wrong decision"
        return f"{outcome(late)}, and later requests are limited"


def flood(app, key):
    """Sends many requests at once, and returns how many pass."""
    with ThreadPoolExecutor(FLOOD) as threads:
        return sum(response.status == 200 for response in threads.map(app.get, [key] * FLOOD))


@situation("A flood comes for a new key, and the nodes are 220 ms apart.", SHIPPED)
def far_flood(app):
    def is_limited_after_a_wait(key):
        begun = time.monotonic()
        passed = flood(app, key)
        if app.integration.group == "stores":
            # Their limit is `bounded`, so no request waits for long. Some count denied requests too.
            return passed in (1, 2)
        return passed == 2 and time.monotonic() - begun >= ROUND_TRIP

    keys = (f"new{n}" for n in count())
    with far_nodes(app, STRICT_LIMIT):
        # on a busy machine, a request may run into a shipped timeout
        until("the second request waits for the far node", lambda: is_limited_after_a_wait(next(keys)))
        return "limited"


@situation("The same, and you have set a timeout of 100 ms.", SHORT_TIMEOUT)
def far_flood_with_short_timeout(app):
    def is_counted(key, far_port):
        counted = f"user={key}" if app.integration.name == "Envoy" else key
        # The far node grants its token. Until the near one hears of that, it lets a request wait in vain.
        request(far_port, "/v1/check", "POST", json.dumps({"limit": "api", "key": counted}))
        passed = flood(app, key)
        # The response to a request for the far node's tokens comes after those of the flood.
        request(
            app.daemon_ports["http"],
            "/v1/check",
            "POST",
            json.dumps({"limit": "api", "key": f"after-{key}", "cost": 2}),
        )
        used = 2 - ask_node(app, "GET", f"/v1/keys/api/{counted}")["level"]
        return passed <= 2 and used == 3

    keys = (f"new{n}" for n in count())
    with far_nodes(app, STRICT_LIMIT) as far_port:
        until("a request that has timed out is counted", lambda: is_counted(next(keys), far_port))
        return "all that pass are counted"


@situation("The process forks after a request.")
def forking(app):
    ports = {"http": free_port(), "resp": free_port()}
    with relay(app.daemon_ports["http"], ports["http"]) as connections, node(app, ports):
        before = len(connections)
        # a child makes a check, and then its parent does
        assert not is_denied(app.get("fresh", "/fork")) and is_denied(app.get("fresh"))
        return "the child opens its own connection" if len(connections) == before + 1 else "they share a connection"


@situation("A test has faked the timers.")
def fake_timers(app):
    with node(app):
        app.get("other", "/fake-timers")
        during = is_limited(app)
        app.get("other", "/real-timers")
        return during if is_denied(app.get("fresh")) else "not limited afterwards"


@situation("A local process asks the second entry point for another route.")
def second_entry_point(app):
    with node(app):
        paths = [f"/v1/{way}limits" for way in ("", "allow/../", "allow/%2e%2e/", "allow/..%2f")]
        responses = [request(app.ports["8469"], path, headers={"accept": "*/*"}) for path in paths]
        return "passes" if any(response.status == 200 for response in responses) else "rejected"


@situation("A descriptor comes with and without a limit of its own.")
def own_limit(app):
    with node(app):
        # the own limit is one request higher
        denials = [is_denied(app.get("spent", "/own")) for _ in range(2)]
        return "one count" if denials == [False, True] else "two counts"
