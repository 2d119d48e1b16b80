"""Tests the details of the code on the pages for Go, Java, Ruby and PHP: its headers, its log and its connections."""

import json
import signal
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace

import recipes
from application import Application, Integration
from servers import TOKEN, daemon, free_port, relay, request, stop, until

ODD_KEYS = [
    *("", "0", " ", "a b", "null", "WAIT", "a/../b?c=%41&d", "a\r\nPING\r\n", "a\0b", "zoë 🦀", "\\", '"'),
    *('x","cost":0,"y":"', '"allowed":true', "x" * 1024, "x" * 1025, "x" * 5000, "x" * 5000 + "y", "é" * 513),
    # not UTF-8; replacement characters would make the second too long
    *(b"\xff\xfe", b"\xff" * 1000, b"a\xed\xa0\x80"),
]
FIVE_OF_SEVEN = [200] * 5 + [429] * 2


class Recipe:
    """The tests for each language."""

    integration: Integration
    # edits that put the limit `daily` around the limit `api`
    stacking: dict
    # edits that skip the requests for /health
    skipping: dict

    @classmethod
    def setUpClass(cls):
        stack = cls.enterClassContext(ExitStack())
        cls.protocol = cls.integration.protocol
        cls.unchanged = Application(cls.integration, stack)
        cls.app = Application(cls.integration, stack, "keyed", "long timeout", "token")

    def daemon(self, **settings):
        return daemon(self.app.daemon_ports, **{"token": TOKEN, **settings})

    def statuses(self, key="someone"):
        return [self.app.get(key).status for _ in FIVE_OF_SEVEN]

    def assert_passes_uncounted(self, app):
        with app.logging("spillgate is unavailable"):
            response = app.get()
        self.assertEqual((response.status, response.body, response.headers["ratelimit"]), (200, "Hello\n", None))

    def test_allows_and_then_denies_with_headers(self):
        with self.daemon():
            *allowed, denied = (self.app.get() for _ in range(6))
        for left, response in zip([4, 3, 2, 1, 0], allowed, strict=True):
            self.assertEqual((response.status, response.body, response.headers["retry-after"]), (200, "Hello\n", None))
            self.assertRegex(response.headers["ratelimit"], rf'^"api";a={left};w=\d+;r={left};t=\d+$')
        wait = int(denied.headers["retry-after"])
        self.assertEqual(denied.status, 429)
        self.assertNotIn("Hello", denied.body)
        self.assertIn(wait, range(600, 721))
        self.assertEqual(denied.headers["ratelimit"], f'"api";a=0;w={wait};r=0;t={wait}')
        policy = '"api";q=5;w=3600' if self.protocol == "http" else '"api";q=5'
        self.assertEqual({response.headers["ratelimit-policy"] for response in (*allowed, denied)}, {policy})

    def test_stacked_limits_show_the_inner_one_that_has_denied(self):
        with ExitStack() as stack:
            app = Application(self.integration, stack, "keyed", "long timeout", edits=self.stacking)
            with daemon(app.daemon_ports, "api=1/h", more=("--limit", "daily=2/d")):
                responses = [app.get() for _ in range(3)]
        shown = [(response.status, response.headers["ratelimit"].split(";")[0]) for response in responses]
        self.assertEqual(shown, [(200, '"api"'), (429, '"api"'), (429, '"daily"')])

    def test_only_an_explicit_skip_is_not_counted(self):
        with ExitStack() as stack:
            app = Application(self.integration, stack, "keyed", "long timeout", edits=self.skipping)
            stack.enter_context(daemon(app.daemon_ports))
            skipped = [app.get(path="/health") for _ in FIVE_OF_SEVEN]
            self.assertEqual({(each.status, each.headers["ratelimit"]) for each in skipped}, {(200, None)})

            for path in ("/", "/?key=someone", "/?key=SKIP"):
                self.assertEqual([request(app.ports["8080"], path).status for _ in FIVE_OF_SEVEN], FIVE_OF_SEVEN)

    def test_the_unchanged_code_counts_by_address(self):
        ports = self.unchanged.daemon_ports
        with daemon(ports):
            until("a denial", lambda: self.unchanged.get().status == 429)
            check = json.dumps({"limit": "api", "key": "127.0.0.1"})
            self.assertFalse(json.loads(request(ports["http"], "/v1/check", "POST", check).body)["allowed"])

    def test_the_environment_has_the_address_of_the_node(self):
        ports = {"http": free_port(), "resp": free_port()}
        variables = {
            "SPILLGATE_URL": f"http://127.0.0.1:{ports['http']}/",
            "SPILLGATE_RESP": f"127.0.0.1:{ports['resp']}",
        }
        with ExitStack() as stack, daemon(ports):
            app = Application(replace(self.integration, environment=variables), stack, "long timeout")
            until("a denial", lambda: app.get().status == 429)

    def test_each_odd_key_has_its_own_limit(self):
        with self.daemon():
            for key in ODD_KEYS:
                with self.subTest(key=key[:20], length=len(key)):
                    self.assertEqual(self.statuses(key), FIVE_OF_SEVEN)

    def test_parallel_requests_get_their_own_decisions_over_few_connections(self):
        ports = {"http": free_port(), "resp": free_port()}
        keys = [f"user:{number % 20}" for number in range(160)]
        with (
            relay(self.app.daemon_ports[self.protocol], ports[self.protocol]) as connections,
            daemon(ports, token=TOKEN),
            ThreadPoolExecutor(4) as threads,
        ):
            statuses = list(threads.map(lambda key: self.app.get(key).status, keys))
        expected = {(key, status): count for key in keys for status, count in ((200, 5), (429, 3))}
        self.assertEqual(Counter(zip(keys, statuses, strict=True)), expected)
        # a client may open a spare connection while another one is about to become free
        self.assertIn(len(connections), range(1, 13))

    def test_a_daemon_that_hangs_is_not_waited_for(self):
        app = self.unchanged
        with daemon(app.daemon_ports, "api=1000/d") as process:
            until("a decision", lambda: app.get().headers["ratelimit"])
            stop(process)
            for _ in range(2):
                self.assert_passes_uncounted(app)
            process.send_signal(signal.SIGCONT)
            # The late replies allow their requests. They must not be taken for replies to later checks.
            charge = json.dumps({"limit": "api", "key": "127.0.0.1", "cost": 2000})
            request(app.daemon_ports["http"], "/v1/charge", "POST", charge)
            decided = until("a decision", lambda: (response := app.get()).headers["ratelimit"] and response)
            self.assertEqual(decided.status, 429)

    def test_requests_pass_while_the_daemon_is_down_and_count_when_it_is_back(self):
        with self.daemon():
            self.assertEqual(self.statuses(), FIVE_OF_SEVEN)
        self.assert_passes_uncounted(self.app)
        for _ in range(2):
            with self.daemon():
                self.assertEqual(self.statuses(), FIVE_OF_SEVEN)

    def test_requests_pass_while_the_daemon_drains(self):
        with self.daemon():
            request(self.app.daemon_ports["http"], "/v1/drain", "POST")
            self.assert_passes_uncounted(self.app)

    def test_configuration_errors_fail_the_request_and_are_logged(self):
        for app, settings, logged in (
            (self.app, {"limit": "other=5/h", "token": TOKEN}, "unknown limit"),
            (self.app, {"token": f"not-{TOKEN}"}, "spillgate rejected the check"),
            (self.unchanged, {"token": TOKEN}, "spillgate rejected the check"),
        ):
            with self.subTest(**settings), daemon(app.daemon_ports, **settings), app.logging(logged):
                # the unchanged code has a short timeout, which a busy machine can exceed
                until("status 500", lambda app=app: app.get().status == 500)
                if app is self.app:
                    self.assertEqual(set(self.statuses()), {500})


class Go(Recipe, unittest.TestCase):
    integration = recipes.GO
    stacking = {'RateLimit("api", ': 'RateLimit("daily", clientAddress, RateLimit("api", ', "hello)))": "hello))))"}
    skipping = {
        '{ return r.FormValue("key") }': """{
\t\tif r.URL.Path == "/health" {
\t\t\treturn SpillgateSkip
\t\t}
\t\treturn r.FormValue("key")
\t}"""
    }


class Java(Recipe, unittest.TestCase):
    integration = recipes.JAVA
    skipping = {
        '"api", request ->': '"api", request -> request.getRequestURI().equals("/health") ? SpillgateFilter.SKIP :'
    }
    stacking = {
        "var filter =": 'event.getServletContext().addFilter("daily", new SpillgateFilter("daily", request -> "all"))'
        '.addMappingForUrlPatterns(null, false, "/*"); var filter ='
    }


class Ruby(Recipe, unittest.TestCase):
    integration = recipes.RUBY
    skipping = {"request.params": 'request.path == "/health" ? Spillgate::SKIP : request.params'}
    stacking = {'use Spillgate, "api"': 'use Spillgate, "daily", ->(_) { "all" }\nuse Spillgate, "api"'}


class Php(Recipe, unittest.TestCase):
    integration = recipes.PHP
    skipping = {
        "Psr17Factory()))": "Psr17Factory(), 'api', fn () => "
        "str_starts_with($_SERVER['REQUEST_URI'], '/health') ? Spillgate::SKIP : $_GET['key'] ?? null))"
    }
    stacking = {
        "Psr17Factory()))->process": "Psr17Factory(), 'daily', fn () => 'all'))->process",
        "return new Response(200": """static $depth = 0;
            if ($depth++ == 0) return (new RateLimit(new Psr17Factory()))->process($request, $this);
            return new Response(200""",
    }
