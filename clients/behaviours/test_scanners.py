"""The manual's recipe for scanners, behind each gateway that reports statuses."""

import os
import subprocess
import unittest

import gateways
from application import Integration
from far_nodes import cluster
from servers import daemon, free_port, request, until
from status_situations import BURST, await_decisions, await_tokens, bans, node, scanners_recipe
from website import before_website

# as in the recipe
MISSES = 20
IMAGE = {"sec-fetch-dest": "image"}
FOREIGN = {"sec-fetch-site": "cross-site"}
FILES = ("/robots.txt", "/static/missing", "/missing.avif", "/missing.png", "/missing.JPG", "/missing.AVIF")


class Gateway:
    """The tests for each gateway."""

    integration: Integration

    def setUp(self):
        self.app = self.enterContext(before_website(self.integration))
        self.enterContext(node(self.app, scanners_recipe()))

    def status(self, path, headers=None):
        return request(self.app.ports["8080"], path, headers={"accept": "*/*", **(headers or {})}).status

    def assert_no_misses(self, requests):
        for path, headers in requests:
            self.assertEqual({self.status(path, headers) for _ in range(MISSES + 5)}, {404}, (path, headers))

        self.status("/missing")
        await_tokens(self.app, "misses", MISSES - 1)

    def test_the_reader_of_a_gallery_has_no_misses(self):
        self.assert_no_misses([("/missing/7", IMAGE), ("/missing/7", FOREIGN)])

    def test_files_are_no_misses(self):
        self.assert_no_misses((f"{path}?missing", None) for path in FILES)

    def test_a_banned_scanner_gets_nothing(self):
        until("the scanner is denied", lambda: self.status("/missing") == 429)
        self.assertEqual([ban["limit"] for ban in bans(self.app)], ["misses"])

        for path, headers in (("/", None), ("/", IMAGE), ("/", FOREIGN), ("/robots.txt", None), ("/a.png", None)):
            self.assertEqual(self.status(path, headers), 429, (path, headers))

    def test_git_and_curl_with_the_right_password_have_no_failures(self):
        url = f"http://staff:right@127.0.0.1:{self.app.ports['8080']}/members"
        environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
        for command in (["git", "ls-remote", url], ["curl", "--fail", "--anyauth", url]) * (BURST + 2):
            subprocess.run(command, env=environment, cwd=self.app.directory, check=True, capture_output=True)

        await_tokens(self.app, "failed-logins", BURST)

    def test_an_expired_token_is_no_wrong_password(self):
        statuses = {self.status("/members", {"authorization": "Bearer old"}) for _ in range(3 * BURST)}
        self.assertEqual(statuses, {401})


class Nginx(Gateway, unittest.TestCase):
    integration = gateways.NGINX


class Caddy(Gateway, unittest.TestCase):
    integration = gateways.CADDY


class Haproxy(Gateway, unittest.TestCase):
    integration = gateways.HAPROXY


class Apache(Gateway, unittest.TestCase):
    integration = gateways.APACHE


class Envoy(Gateway, unittest.TestCase):
    integration = gateways.ENVOY_LUA


class DeadNode(unittest.TestCase):
    def test_a_scanner_is_banned_while_a_node_is_dead(self):
        app = self.enterContext(before_website(gateways.HAPROXY))
        nodes = {"alive": app.daemon_ports, "dead": {"http": free_port(), "resp": free_port()}}
        udp_ports = [free_port() for _ in nodes]
        addresses = [f"127.0.0.1:{port}" for port in udp_ports]
        # as on the page: only a key that refills has tokens at the dead node
        limits = scanners_recipe().replace('"20/365d"', '"20/m"')

        # this only writes the nodes' files, so that the test can run each node by itself
        with cluster(app.directory, limits, nodes, udp_ports, addresses, "forget_after = '1h'"):
            pass

        self.enterContext(daemon(nodes["alive"], None, None, ("--config", app.directory / "alive.toml")))
        with daemon(nodes["dead"], None, None, ("--config", app.directory / "dead.toml")):
            until("both are ready", lambda: all(request(n["http"], "/readyz").status == 200 for n in nodes.values()))
        await_decisions(app, app.daemon_ports)

        until("the scanner is banned", lambda: app.get(path="/missing").status == 429 and bans(app))
