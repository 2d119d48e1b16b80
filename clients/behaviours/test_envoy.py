"""Envoy's script, which counts by status, with the manual's recipe for scanners."""

import unittest
from contextlib import ExitStack

from application import PROXY, ROOT, Application
from gateways import ENVOY_LUA
from servers import daemon, request, until
from situations import ask_node
from status_situations import BURST, bans, failures, is_error_page, lacks_reports, log_in, node, rules
from test_gateways import GatewayWithRule

# The application checks passwords at another path than the recipe names, and has no missing pages.
SITE = {
    "routes: [": "routes: [{ match: { prefix: /login }, route: { cluster: app, prefix_rewrite: /session } }, "
    "{ match: { prefix: /missing }, direct_response: { status: 404 } }, "
}
RECIPE = (ROOT / "docs/recipes/scanners.md").read_text().split("```toml\n")[1].split("```")[0]
MISSES_ALLOWED = 20


class Recipe(unittest.TestCase):
    def setUp(self):
        self.app = Application(ENVOY_LUA, self.enterContext(ExitStack()), "long timeout", edits=SITE)

    def start_node(self, edits=None):
        text = RECIPE
        for old, new in (edits or {}).items():
            self.assertIn(old, text)
            text = text.replace(old, new)

        config = self.app.directory / "node.toml"
        config.write_text(text.replace('name = "web"', f'name = "web"\ntrusted_proxies = ["{PROXY}"]'))
        self.enterContext(daemon(self.app.daemon_ports, None, None, ("--config", config)))
        until("Envoy asks the node", lambda: "ratelimit" in self.send("/login", "right", "192.0.2.99").headers)

    def send(self, path, password=None, client="192.0.2.7"):
        headers = {"x-forwarded-for": client}
        return request(self.app.ports["8080"], path, "POST" if password else "GET", password, headers, PROXY)

    def guess(self, times):
        return [self.send("/login", "wrong").status for _ in range(times)]

    def banned(self):
        return [(ban["limit"], ban["key"]) for ban in bans(self.app)]

    def test_five_guesses_pass_and_the_sixth_bans_from_logging_in_only(self):
        self.start_node()
        self.assertEqual(self.guess(6), [401] * 5 + [429])

        self.assertEqual(self.banned(), [("failed-logins", "192.0.2.7")])
        self.assertEqual(self.send("/login", "right").status, 429)
        self.assertEqual(self.send("/").status, 200)
        self.assertFalse(lacks_reports(self.app))

    def test_right_passwords_are_not_counted(self):
        self.start_node()
        self.assertEqual({self.send("/login", "right").status for _ in range(30)}, {200})
        self.assertEqual(self.guess(5), [401] * 5)

    def test_an_ipv6_network_counts_once(self):
        self.start_node()
        statuses = [self.send("/login", "wrong", f"2001:db8::{n}").status for n in range(1, 7)]

        self.assertEqual(statuses, [401] * 5 + [429])
        self.assertEqual(self.banned(), [("failed-logins", "2001:db8::/64")])

    def test_the_third_denial_bans_if_the_limit_says_so(self):
        self.start_node({"after = 1": "after = 3"})
        self.assertEqual(self.guess(7), [401] * 5 + [429] * 2)
        self.assertEqual(self.banned(), [])

        self.assertEqual(self.guess(1), [429])
        self.assertEqual(self.banned(), [("failed-logins", "192.0.2.7")])

    def test_each_denial_is_listed_once(self):
        self.start_node()
        denied = self.guess(8).count(429)

        listed = ask_node(self.app, "GET", "/v1/denials")["denials"]
        self.assertEqual((denied, sum(row["count"] for row in listed)), (3, 3))

    def test_missing_pages_ban_but_missing_images_do_not(self):
        # no token comes back during the test
        self.start_node({'"20/m"': f'"{MISSES_ALLOWED}/d"'})
        images = {self.send(f"/missing/{n}.png").status for n in range(2 * MISSES_ALLOWED)}
        pages = {self.send(f"/missing/{n}").status for n in range(MISSES_ALLOWED)}

        self.assertEqual((images, pages), ({404}, {404}))
        self.assertEqual(self.send("/").status, 429)
        self.assertEqual(self.banned(), [("misses", "192.0.2.7")])


class Reports(unittest.TestCase):
    def start(self):
        return Application(ENVOY_LUA, self.enterContext(ExitStack()), "long timeout")

    def test_a_visitor_hides_no_failure(self):
        app = self.start()
        tricks = [
            {"x-forwarded-uri": "/", "x-forwarded-method": "GET", "x-original-url": "/", "spillgate-reports": "0"},
            {"x-envoy-upstream-rq-timeout-ms": "1", "user-agent": b"caf\xe9"},
            {"cookie": "a=" + "b" * 50_000},
            {"x-api-key": "eve", "X-Api-Key": "other"},
        ]
        with node(app):
            for count, headers in enumerate(tricks, 1):
                self.assertTrue(is_error_page(log_in(app, "eve", headers=headers)))
                self.assertEqual(failures(app, "eve"), count)

    def test_a_large_request_is_reported(self):
        app = self.start()
        with node(app):
            self.assertTrue(is_error_page(log_in(app, "eve", "x" * 3_000_000)))
            self.assertEqual(failures(app, "eve"), 1)

    def test_a_denial_is_not_reported(self):
        app = self.start()
        text = rules("status = ['4xx']").replace("}]", "}, { limit = 'once', path = '/session' }]")
        with node(app, f"{text}[[limit]]\nname = 'once'\nrate = '1/365d'\n"):
            self.assertEqual([log_in(app, "eve").status for _ in range(BURST)], [401] + [429] * (BURST - 1))
            self.assertEqual(failures(app, "eve"), 1)


class BehindCdn(GatewayWithRule, unittest.TestCase):
    integration = ENVOY_LUA
