"""Tests the jar in Tomcat: the page's listener in a web application, a cold JVM, TLS, and the filter's options."""

import json
import os
import re
import signal
import subprocess
import tempfile
import time
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

import in_java
import test_packages
from application import ROOT, Application, files_on_page
from servers import daemon, request, stop, until


def connections(app):
    """Counts the application's sockets to its node, including those that the node has closed."""
    process = Path(f"/proc/{app.processes[0].pid}")
    own = set()
    for descriptor in (process / "fd").iterdir():
        with suppress(FileNotFoundError):
            own.add(os.readlink(descriptor))

    rows = [line.split() for name in ("tcp", "tcp6") for line in (process / "net" / name).read_text().splitlines()]
    port = f":{app.daemon_ports['http']:04X}"
    return sum(row[2].endswith(port) and f"socket:[{row[9]}]" in own for row in rows)


def statuses_at_once(app, requests, threads):
    with ThreadPoolExecutor(threads) as pool:
        return Counter(response.status for response in pool.map(app.get, ["someone"] * requests))


class Case(unittest.TestCase):
    def start(self, integration, *variations, edits=None):
        return Application(integration, self.enterContext(ExitStack()), *variations, edits=edits)

    def start_node(self, app, **settings):
        return self.enterContext(test_packages.node(app, **settings))


class WebApplication(Case):
    def test_wrong_passwords_are_counted(self):
        app = self.start(in_java.DEPLOYED)
        self.start_node(app)

        self.assertEqual([app.get(path="/login").status for _ in range(7)], [401] * 5 + [429] * 2)

    def test_ten_redeploys_leak_nothing(self):
        def redeploy():
            self.assertEqual(request(app.ports["8080"], "/manager/redeploy").status, 200)

        app = self.start(in_java.DEPLOYED)
        # the log's timer is running
        redeploy()

        process = self.enterContext(daemon(app.daemon_ports, limit="api=1000/d"))
        for _ in range(8):
            self.assertTrue(app.get().headers["ratelimit"])
            self.assertGreater(connections(app), 0)
            redeploy()
            self.assertEqual(connections(app), 0)

        # a probe is under way
        stop(process)
        app.get()
        redeploy()

        log = app.log.read_text()
        self.assertEqual(log.count("is completed"), 10, log)
        self.assertNotRegex(log, "(?i)leak|SEVERE")
        self.assertEqual(connections(app), 0)


class Filter(Case):
    def test_the_pages_filter_with_a_cost_a_plan_and_a_denial(self):
        page = (ROOT / "docs/integrations/java.md").read_text()
        options = re.search(r"^var filter = .*?\.withDenial.*?\);$", page, re.MULTILINE | re.DOTALL)[0]
        plain = re.search(r"var filter = .*;", files_on_page("java")["RateLimits.java"])[0]
        # the page has a role in place of this parameter
        options = options.replace('request.isUserInRole("gold")', '"gold".equals(request.getParameter("key"))')
        app = self.start(in_java.EXAMPLE, edits={plain: options})
        config = app.directory / "node.toml"
        config.write_text('[[limit]]\nname = "api"\nrate = "12/d"\nplan = [{ name = "gold", rate = "100/d" }]')
        self.start_node(app, limit=None, more=("--config", config))

        granted, denied = app.get(path="/export"), app.get(path="/export")

        self.assertRegex(granted.headers["ratelimit"], ";r=2;")
        self.assertEqual((denied.status, denied.body), (429, "Too many requests: over_limit"))
        self.assertTrue(denied.headers["retry-after"])
        self.assertRegex(app.get("gold").headers["ratelimit-policy"], ";q=100;")


class BusyJvm(Case):
    def test_a_cold_jvm_that_is_short_of_cpu_time_keeps_its_limit(self):
        app = self.start(in_java.EXAMPLE)
        self.start_node(app, limit="api=5/d")
        charge = json.dumps({"limit": "api", "key": "127.0.0.1", "cost": 5})
        request(app.daemon_ports["http"], "/v1/charge", "POST", charge)

        with ThreadPoolExecutor(1) as thread:
            flood = thread.submit(statuses_at_once, app, 800, 200)
            for _ in range(4):
                time.sleep(0.15)
                app.send_signal(signal.SIGSTOP)
                # longer than the timeout
                time.sleep(1.2)
                app.send_signal(signal.SIGCONT)

        self.assertEqual(flood.result(), {429: 800})

    def test_leaving_a_node_closes_its_sockets(self):
        app = self.start(in_java.EXAMPLE)
        process = self.start_node(app)
        until("idle connections", lambda: statuses_at_once(app, 100, 20) and connections(app) > 3)

        stop(process)
        with app.logging("spillgate is unavailable at"):
            app.get()

        # a probe may be under way
        self.assertLessEqual(connections(app), 1)


class Tls(Case):
    def start_secure_node(self, app):
        config = app.directory / "node.toml"
        config.write_text('[http]\ntls = { cert = "api.pem", key = "api.key" }\n')
        return self.enterContext(daemon(app.daemon_ports, more=("--config", config)))

    def test_a_slow_handshake_and_a_slow_response_are_waited_for(self):
        app = self.start(in_java.MIDDLEWARE, "long timeout", "tls")
        process = self.start_secure_node(app)

        for left in (4, 3):
            stop(process)
            with ThreadPoolExecutor(1) as thread:
                response = thread.submit(app.get)
                until("a call and a probe", lambda: connections(app) == 2)
                process.send_signal(signal.SIGCONT)
            self.assertRegex(response.result().headers["ratelimit"], f";r={left};")
            until("the probe has ended", lambda: connections(app) == 1)

    def test_a_key_store_that_cannot_be_read_fails_the_build(self):
        source = Path(self.enterContext(tempfile.TemporaryDirectory())) / "Build.java"
        build = 'io.github.spillgate.Spillgate.builder().urls("https://127.0.0.1:0").build();'
        source.write_text(f"class Build {{ public static void main(String[] words) {{ {build} }} }}")
        command = ["java", in_java.QUICK, f"-Djavax.net.ssl.keyStore={source}", "-cp", in_java.CLASS_PATH, source]

        result = subprocess.run(command, capture_output=True, text=True, check=False)

        self.assertIn("IllegalArgumentException: spillgate: Java's default settings for TLS are wrong", result.stderr)

    def test_a_certificate_for_another_host_is_an_outage_and_the_log_says_so(self):
        other_name = {"SPILLGATE_URLS": "https://localhost:8470"}
        # without a first request, which would be the cause in the log
        integration = replace(in_java.MIDDLEWARE, group="unasked", environment=other_name)
        app = self.start(integration, "long timeout", "tls")
        self.start_secure_node(app)

        self.assertIsNone(app.get().headers["ratelimit"])
        self.assertRegex(app.log.read_text(), r"did not decide them: 1 \(.*SSLHandshakeException.*localhost")
