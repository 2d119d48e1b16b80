"""Tests the middlewares for Go, Java, Ruby and PHP in real servers: their headers, their log and their connections."""

import json
import re
import signal
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace

import in_go
import in_java
import in_php
import in_ruby
from application import APPS, Application, Integration, on_page, read
from servers import TOKEN, daemon, free_port, relay, request, stop, until

ODD_KEYS = [
    *("", "0", " ", "a b", "null", "WAIT", "a/../b?c=%41&d", "a\r\nPING\r\n", "a\0b", "zoë 🦀", "\\", '"'),
    *('x","cost":0,"y":"', '"allowed":true', "x" * 1024, "x" * 1025, "x" * 5000, "x" * 5000 + "y", "é" * 513),
    # not UTF-8; replacement characters would make the second too long
    *(b"\xff\xfe", b"\xff" * 1000, b"a\xed\xa0\x80"),
]
FIVE_OF_SEVEN = [200] * 5 + [429] * 2


def logged(app, text):
    return app.log.read_text(errors="replace").count(text)


@contextmanager
def node(app, ports=None, path="/", **settings):
    """Runs a daemon, and waits until the application has returned to it."""

    def is_back():
        request(app.ports["8080"], f"{path}?key=probe", source="127.0.0.3")
        return logged(app, "spillgate is unavailable at") == logged(app, "spillgate is back at")

    with daemon(
        ports or app.daemon_ports, **{"token": TOKEN if "token" in app.variations else None, **settings}
    ) as one:
        until("the application is back at the node", is_back)
        yield one


class Package:
    """The tests for each language."""

    integration: Integration
    example: Integration

    @classmethod
    def setUpClass(cls):
        stack = cls.enterClassContext(ExitStack())
        cls.unchanged = Application(cls.example, stack)
        cls.app = Application(cls.integration, stack, "long timeout", "token")

    def statuses(self, key="someone"):
        return [self.app.get(key).status for _ in FIVE_OF_SEVEN]

    def assert_passes_uncounted(self, app):
        response = app.get()
        self.assertEqual((response.status, response.body, response.headers["ratelimit"]), (200, "Hello\n", None))

    def test_allows_and_then_denies_with_headers(self):
        with node(self.app):
            *allowed, denied = (self.app.get() for _ in range(6))
        for left, response in zip([4, 3, 2, 1, 0], allowed, strict=True):
            self.assertEqual((response.status, response.body, response.headers["retry-after"]), (200, "Hello\n", None))
            self.assertRegex(response.headers["ratelimit"], rf'^"api";a={left};w=\d+;r={left};t=\d+$')
        wait = int(denied.headers["retry-after"])
        self.assertEqual(denied.status, 429)
        self.assertNotIn("Hello", denied.body)
        self.assertIn(wait, range(600, 721))
        self.assertEqual(denied.headers["ratelimit"], f'"api";a=0;w={wait};r=0;t={wait}')
        self.assertEqual(
            {response.headers["ratelimit-policy"] for response in (*allowed, denied)}, {'"api";q=5;w=3600'}
        )

    def test_stacked_limits_show_the_inner_one_that_has_denied(self):
        with node(self.app, limit="api=1/h", more=("--limit", "daily=2/d")):
            responses = [self.app.get(path="/stacked") for _ in range(3)]
        shown = [(response.status, response.headers["ratelimit"].split(";")[0]) for response in responses]
        self.assertEqual(shown, [(200, '"api"'), (429, '"api"'), (429, '"daily"')])

    def test_only_an_explicit_skip_is_not_counted(self):
        app = self.app
        with node(app):
            skipped = [app.get(path="/health") for _ in FIVE_OF_SEVEN]
            self.assertEqual({(each.status, each.headers["ratelimit"]) for each in skipped}, {(200, None)})

            for path in ("/", "/?key=someone", "/?key=SKIP"):
                self.assertEqual([request(app.ports["8080"], path).status for _ in FIVE_OF_SEVEN], FIVE_OF_SEVEN)

    def test_the_example_on_the_page_counts_by_the_sockets_address(self):
        ports = self.unchanged.daemon_ports
        with node(self.unchanged):
            forged = ({"x-forwarded-for": f"2001:db8:{number:x}::1"} for number in range(1, 0x10000))
            until("a denial", lambda: self.unchanged.get(headers=next(forged)).status == 429)
            check = json.dumps({"limit": "api", "key": "127.0.0.1"})
            self.assertFalse(json.loads(request(ports["http"], "/v1/check", "POST", check).body)["allowed"])

    def test_the_environment_has_the_address_of_the_node(self):
        ports = {"http": free_port(), "resp": free_port()}
        variables = self.integration.environment | {"SPILLGATE_URL": f"http://127.0.0.1:{ports['http']}/"}
        with ExitStack() as stack, daemon(ports):
            app = Application(replace(self.integration, environment=variables), stack, "long timeout")
            until("a denial", lambda: app.get().status == 429)

    def test_each_odd_key_has_its_own_limit(self):
        with node(self.app):
            for key in ODD_KEYS:
                with self.subTest(key=key[:20], length=len(key)):
                    self.assertEqual(self.statuses(key), FIVE_OF_SEVEN)

    def test_parallel_requests_get_their_own_decisions_over_few_connections(self):
        ports = {"http": free_port(), "resp": free_port()}
        keys = [f"user:{number % 20}" for number in range(160)]
        with (
            relay(self.app.daemon_ports["http"], ports["http"]) as connections,
            node(self.app, ports),
            ThreadPoolExecutor(4) as threads,
        ):
            statuses = list(threads.map(lambda key: self.app.get(key).status, keys))
        expected = {(key, status): count for key in keys for status, count in ((200, 5), (429, 3))}
        self.assertEqual(Counter(zip(keys, statuses, strict=True)), expected)
        # a client may open a spare connection while another one is about to become free
        self.assertIn(len(connections), range(1, 13))

    def test_a_daemon_that_hangs_is_not_waited_for(self):
        app = self.unchanged
        with node(app, limit="api=1000/d") as process:
            until("a decision", lambda: app.get().headers["ratelimit"])
            stop(process)
            with app.logging("spillgate is unavailable at"):
                for _ in range(2):
                    self.assert_passes_uncounted(app)
            process.send_signal(signal.SIGCONT)
            # The late replies allow their requests. They must not be taken for replies to later checks.
            charge = json.dumps({"limit": "api", "key": "127.0.0.1", "cost": 2000})
            request(app.daemon_ports["http"], "/v1/charge", "POST", charge)
            decided = until("a decision", lambda: (response := app.get()).headers["ratelimit"] and response)
            self.assertEqual(decided.status, 429)

    def test_requests_pass_while_the_daemon_is_down_and_count_when_it_is_back(self):
        with node(self.app):
            self.assertEqual(self.statuses(), FIVE_OF_SEVEN)
        with self.app.logging("spillgate is unavailable at"):
            self.assert_passes_uncounted(self.app)
        for _ in range(2):
            with daemon(self.app.daemon_ports, token=TOKEN):
                self.assertEqual(self.statuses(), FIVE_OF_SEVEN)

    def test_a_drained_daemon_still_counts(self):
        with node(self.app):
            request(self.app.daemon_ports["http"], "/v1/drain", "POST")
            self.assertEqual(self.statuses(), FIVE_OF_SEVEN)

    def test_the_log_of_an_outage_has_few_lines_and_counts_all_requests(self):
        app = Application(self.integration, self.enterContext(ExitStack()), "long timeout")
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(app.get, ["someone"] * 39))
        with node(app):
            pass

        counts = re.findall(r"passed uncounted, because spillgate did not decide them: (\d+)", app.log.read_text())
        self.assertEqual(logged(app, f"spillgate is unavailable at http://127.0.0.1:{app.ports['8470']}: "), 1)
        # the first request has shown that the application responds
        self.assertEqual(counts, ["1", "39"])

    def test_configuration_errors_fail_the_request_and_are_logged(self):
        for app, settings, text in (
            (self.app, {"limit": "other=5/h", "token": TOKEN}, "unknown limit"),
            (self.app, {"token": f"not-{TOKEN}"}, "spillgate rejected the request"),
            (self.unchanged, {"token": TOKEN}, "spillgate rejected the request"),
        ):
            with self.subTest(**settings), daemon(app.daemon_ports, **settings), app.logging(text):
                # the example has a short timeout, which a busy machine can exceed
                until("status 500", lambda app=app: app.get().status == 500)
                if app is self.app:
                    self.assertEqual(set(self.statuses()), {500})


class Go(Package, unittest.TestCase):
    integration = in_go.MIDDLEWARE
    example = in_go.EXAMPLE

    def test_the_lines_for_chi_echo_and_gin(self):
        source = " ".join(read(f"{APPS}/go/routers/main.go")["main.go"].split())
        lines = re.findall(r"router\.Use\(.*?\)(?= router\.)", source)
        self.assertEqual(len([on_page("go", line) for line in lines]), 3)

        app = Application(in_go.ROUTERS, self.enterContext(ExitStack()))
        for path in ("/chi", "/echo", "/gin"):
            with self.subTest(path), node(app, path=path):
                responses = [app.get(path=path) for _ in FIVE_OF_SEVEN]
                self.assertEqual([response.status for response in responses], FIVE_OF_SEVEN)
                self.assertEqual(["Hello" in response.body for response in responses], [True] * 5 + [False] * 2)
                self.assertTrue(all(response.headers["ratelimit"] for response in responses))


class Java(Package, unittest.TestCase):
    integration = in_java.MIDDLEWARE
    example = in_java.EXAMPLE

    def test_a_name_may_have_an_address_without_a_node(self):
        variables = {"SPILLGATE_URL": "http://nodes.test:8470", "JAVA_TOOL_OPTIONS": "-Djdk.net.hosts.file=hosts"}
        hosts = {"hosts": "127.0.0.2 nodes.test\n127.0.0.1 nodes.test\n"}
        integration = replace(self.integration, environment=variables, files=hosts)
        app = Application(integration, self.enterContext(ExitStack()), "long timeout")
        with daemon(app.daemon_ports):
            self.assertEqual([app.get().status for _ in FIVE_OF_SEVEN], FIVE_OF_SEVEN)


class Ruby(Package, unittest.TestCase):
    integration = in_ruby.MIDDLEWARE
    example = in_ruby.EXAMPLE


class Php(Package, unittest.TestCase):
    integration = in_php.MIDDLEWARE
    example = in_php.EXAMPLE
