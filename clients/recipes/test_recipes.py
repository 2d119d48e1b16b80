"""Runs the code on the pages for Go, Java, Ruby and PHP in real servers, with the daemon in the variable SPILLGATE."""

import hashlib
import json
import os
import signal
import subprocess
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from servers import TOKEN, Application, daemon, files_on_page, free_port, relay, request, until

ODD_KEYS = [
    *("", "0", " ", "a b", "null", "WAIT", "a/../b?c=%41&d", "a\r\nPING\r\n", "a\0b", "zoë 🦀", "\\", '"'),
    *('x","cost":0,"y":"', '"allowed":true', "x" * 1024, "x" * 1025, "x" * 5000, "x" * 5000 + "y", "é" * 513),
    # not UTF-8; replacement characters would make the second too long
    *(b"\xff\xfe", b"\xff" * 1000, b"a\xed\xa0\x80"),
]
FIVE_OF_SEVEN = [200] * 5 + [429] * 2


class Recipe:
    """The tests for each language. A subclass says how its code is run."""

    language: str
    protocol = "http"
    # files of this folder that the application needs too
    files = ()
    build = None
    servers: tuple
    # edits that take the key from the query, and give a busy machine time to answer
    edits: dict
    # further edits that put the limit `daily` around the limit `api`
    stacking: dict

    @classmethod
    def setUpClass(cls):
        stack = cls.enterClassContext(ExitStack())
        cls.unchanged = Application(cls, stack, {})
        cls.app = Application(cls, stack, cls.edits, TOKEN)

    def daemon(self, **settings):
        return daemon(self.app.daemon_ports, **{"token": TOKEN, **settings})

    def statuses(self, key="someone"):
        return [self.app.get(key).status for _ in FIVE_OF_SEVEN]

    def assert_passes_uncounted(self, app):
        with app.logging("spillgate is unavailable"):
            response = app.get()
        self.assertEqual((response.status, response.body, response.headers["ratelimit"]), (200, "Hello\n", None))

    def test_allows_and_then_refuses_with_headers(self):
        with self.daemon():
            *allowed, refused = (self.app.get() for _ in range(6))
        for left, response in zip([4, 3, 2, 1, 0], allowed, strict=True):
            self.assertEqual((response.status, response.body, response.headers["retry-after"]), (200, "Hello\n", None))
            self.assertRegex(response.headers["ratelimit"], rf'^"api";a={left};w=\d+;r={left};t=\d+$')
        wait = int(refused.headers["retry-after"])
        self.assertEqual(refused.status, 429)
        self.assertNotIn("Hello", refused.body)
        self.assertIn(wait, range(600, 721))
        self.assertEqual(refused.headers["ratelimit"], f'"api";a=0;w={wait};r=0;t={wait}')
        policy = '"api";q=5;w=3600' if self.protocol == "http" else '"api";q=5'
        self.assertEqual({response.headers["ratelimit-policy"] for response in (*allowed, refused)}, {policy})

    def test_stacked_limits_show_the_inner_one_that_has_refused(self):
        with ExitStack() as stack:
            app = Application(type(self), stack, self.edits | self.stacking)
            with daemon(app.daemon_ports, "api=1/h", more=("--limit", "daily=2/d")):
                responses = [app.get() for _ in range(3)]
        shown = [(response.status, response.headers["ratelimit"].split(";")[0]) for response in responses]
        self.assertEqual(shown, [(200, '"api"'), (429, '"api"'), (429, '"daily"')])

    def test_a_key_that_is_never_allowed_is_not_told_to_retry(self):
        with self.daemon(limit="api=0/s"):
            response = self.app.get()
        self.assertEqual((response.status, response.headers["retry-after"]), (429, None))

    def test_the_unchanged_code_counts_by_address(self):
        ports = self.unchanged.daemon_ports
        with daemon(ports):
            until("a refusal", lambda: self.unchanged.get().status == 429)
            check = json.dumps({"limit": "api", "key": "127.0.0.1"})
            self.assertFalse(json.loads(request(ports["http"], "/v1/check", "POST", check).body)["allowed"])

    def test_each_odd_key_has_its_own_limit(self):
        with self.daemon():
            for key in ODD_KEYS:
                with self.subTest(key=key[:20], length=len(key)):
                    self.assertEqual(self.statuses(key), FIVE_OF_SEVEN)

    def test_keys_are_those_that_the_other_clients_send(self):
        with self.daemon():
            for key, sent in (('zoë "🦀"', 'zoë "🦀"'), ("x" * 1025, hashlib.sha256(b"x" * 1025).hexdigest())):
                check = json.dumps({"limit": "api", "key": sent, "cost": 5})
                request(self.app.daemon_ports["http"], "/v1/check", "POST", check)
                self.assertEqual(self.app.get(key).status, 429)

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
            process.send_signal(signal.SIGSTOP)
            os.waitpid(process.pid, os.WUNTRACED)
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

    def test_mistakes_fail_the_request_and_are_logged(self):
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
    language = "go"
    build = ("sh", "-ec", 'test -z "$(gofmt -d . | tee /dev/stderr)"; go build -o app main.go spillgate.go')
    servers = (["./app"],)
    edits = {
        "clientAddress, hello": 'func(r *http.Request) string { return r.FormValue("key") }, hello',
        "250 *": "20000 *",
    }
    stacking = {'RateLimit("api", ': 'RateLimit("daily", clientAddress, RateLimit("api", ', "hello)))": "hello))))"}


class Java(Recipe, unittest.TestCase):
    language = "java"
    files = ("Main.java",)
    jars = ("tomcat10-embed-core", "jakarta-annotation-api", "jackson-databind", "jackson-core", "jackson-annotations")
    path = ":".join([".", *(f"/usr/share/java/{jar}.jar" for jar in jars)])
    # without the optimizing compiler, a short run takes half the time
    quick = "-XX:TieredStopAtLevel=1"
    build = ("javac", f"-J{quick}", "-cp", path, "Main.java", "RateLimits.java", "SpillgateFilter.java")
    servers = (["java", quick, "-cp", path, "Main"],)
    edits = {"getRemoteAddr()": 'getParameter("key")', "ofMillis(250)": "ofMillis(20000)"}
    stacking = {
        "var filter =": 'event.getServletContext().addFilter("daily", new SpillgateFilter("daily", request -> "all"))'
        '.addMappingForUrlPatterns(null, false, "/*"); var filter ='
    }


class Ruby(Recipe, unittest.TestCase):
    language = "ruby"
    # in this environment, Rack::Lint checks each response
    servers = (["rackup", "--server", "puma", "--env", "development", "--host", "127.0.0.1", "--port", "8080"],)
    edits = {"request.ip": 'request.params["key"]', "0.25": "20"}
    stacking = {'use Spillgate, "api"': 'use Spillgate, "daily", ->(_) { "all" }\nuse Spillgate, "api"'}

    def test_a_forked_worker_opens_its_own_connection(self):
        ports, accepting = {"http": free_port(), "resp": free_port()}, free_port()
        code = files_on_page("ruby")["spillgate.rb"].replace("8470", str(accepting)).replace("0.25", "20")
        code += """
            app = Spillgate.new(->(_) { [200, {}, []] }, "api", ->(_) { "k" })
            puts app.call({})[0]
            Process.wait(fork { puts app.call({})[0] })
            puts app.call({})[0]"""
        with relay(accepting, ports["http"]) as connections, daemon(ports, "api=2/h"):
            statuses = subprocess.check_output(["ruby", "-e", code], text=True).split()
        self.assertEqual((statuses, len(connections)), (["200", "200", "429"], 2))


class Php(Recipe, unittest.TestCase):
    language = "php"
    protocol = "resp"
    files = ("index.php", "php-fpm.conf", "haproxy.cfg")
    fpm = str(max(Path("/usr/sbin").glob("php-fpm*"), default="php-fpm"))
    servers = (
        [fpm, "--allow-to-run-as-root", "--fpm-config", "php-fpm.conf"],
        ["/usr/sbin/haproxy", "-f", "haproxy.cfg"],
    )
    edits = {"$request->getServerParams()['REMOTE_ADDR']": "$_GET['key']", "0.25": "20"}
    stacking = {
        "$responses) {}": "$responses, private $limit = 'api') {}",
        "check('api', $_GET": "check($this->limit, $_GET",
        "(new RateLimit(new Psr17Factory()))->process": """(new RateLimit(new Psr17Factory(), 'daily'))->process""",
        "return new Response(200": """static $depth = 0;
            if ($depth++ == 0) return (new RateLimit(new Psr17Factory()))->process($request, $this);
            return new Response(200""",
    }
