"""The gateways that report statuses: among a site's own settings, in a flood, and with older files and nodes."""

import http.server
import subprocess
import threading
import unittest
from contextlib import ExitStack
from dataclasses import replace
from itertools import count

import gateways
from application import ROOT, Application, Integration, on_page, read
from gateways import before
from servers import BEFORE_ERROR_PAGE, ERROR_PAGE, daemon, request, serving, until
from situations import is_denied
from status_situations import (
    BURST,
    await_failures,
    failures,
    guess,
    is_error_page,
    lacks_reports,
    log_in,
    node,
    rules,
)

OLD_NODE = subprocess.check_output([ROOT / "tests/setup/last-release"], text=True).strip()
# version 0.7.0, whose files don't report
OLD_COMMIT = "425c97b5c55b87bef117ec00eb11009c69b08581"
NOT_COUNTED = "not counted, and `doctor` says so"
# what a visitor could send to pass for a gateway, or to hide a request
FORGED = {"spillgate-reports": "1", "spillgate-report": "200", "x-forwarded-uri": "/", "x-forwarded-method": "GET"}


def old_file(name):
    return subprocess.check_output(["git", "show", f"{OLD_COMMIT}:config/gateways/{name}"], cwd=ROOT, text=True)


class Gateway:
    """The tests for each gateway that reports."""

    integration: Integration
    # the names of its shipped files
    configuration: str
    scripts: tuple = ()
    # edits with which each of `indirect_paths` takes a detour to a response with status 401 or 404
    detours: dict
    indirect_paths: tuple

    def start(self, edits=None, files=None):
        integration = replace(self.integration, files=self.integration.files | (files or {}))
        variations = () if files else ("long timeout", "reports")
        return Application(integration, self.enterContext(ExitStack()), *variations, edits=edits)

    def old_configuration(self):
        return {self.configuration: old_file(self.configuration)}

    def test_a_report_describes_the_request_as_it_arrived(self):
        app = self.start(self.detours)
        for path in self.indirect_paths:
            entry = f"method = ['POST'], path = '{path}', status = [401, 404]"
            with self.subTest(path), node(app, rules(entry)):
                self.assertIn(log_in(app, "eve", path=path, headers=FORGED).status, (401, 404))
                await_failures([app], "eve", 1)
                self.assertFalse(lacks_reports(app))

    def test_a_class_of_statuses_is_reported_but_not_a_denial(self):
        app = self.start()
        text = rules("status = ['4xx', '5xx']").replace("}]", "}, { limit = 'once', path = '/session' }]")
        with node(app, f"{text}[[limit]]\nname = 'once'\nrate = '1/365d'\n"):
            self.assertEqual([log_in(app, "eve").status for _ in range(3)], [401, 429, 429])

            app.get("later", "/login")
            await_failures([app], "later", 1)
            await_failures([app], "eve", 1)

    def test_a_large_request_is_reported_and_reaches_the_application_once(self):
        app = self.start()
        repeated = threading.Event()
        port = app.ports["3000"]
        with node(app):
            BEFORE_ERROR_PAGE[port] = lambda: BEFORE_ERROR_PAGE.update({port: repeated.set})
            response = log_in(app, "eve", "x" * 100_000, headers={"cookie": "a=" + "b" * 6000})
            await_failures([app], "eve", 1)

        self.assertTrue(is_error_page(response))
        self.assertFalse(repeated.is_set())

    def test_a_visitor_makes_no_report(self):
        app = self.start()
        with node(app, rules("status = [401]")):
            for path in ("/v1/report/web/401", "/../../report/web/401", "/..%2f..%2freport/web/401", "/401"):
                log_in(app, "ann", path=path, headers=FORGED)

            log_in(app, "later")
            await_failures([app], "later", 1)
            self.assertEqual(failures(app, "ann"), 0)

    def test_the_new_files_work_with_an_old_node(self):
        app = self.start()
        with node(app, rules("path = '/session'"), program=OLD_NODE):
            self.assertTrue(all(is_error_page(log_in(app, "eve")) for _ in range(BURST)))
            self.assertTrue(is_denied(log_in(app, "eve")))
        with node(app, program=OLD_NODE):
            self.assertEqual(guess([app], "eve"), "denied after the fifth")

    def test_the_old_files_work_with_a_new_node(self):
        app = self.start(files=self.old_configuration() | {name: old_file(name) for name in self.scripts})
        with node(app):
            self.assertTrue(is_error_page(log_in(app, "eve")))
            self.assertEqual(guess([app], "eve"), NOT_COUNTED)
        with node(app, rules("path = '/session'")):
            self.assertEqual([log_in(app, "eve").status for _ in range(BURST + 1)], [401] * BURST + [429])

    def without_reports(self):
        return self.start(files=self.old_configuration())

    def test_a_configuration_without_reports_claims_none(self):
        app = self.without_reports()
        with node(app):
            self.assertTrue(is_error_page(log_in(app, "eve", headers=FORGED)))
            self.assertTrue(lacks_reports(app))


NGINX_APP = "proxy_pass http://127.0.0.1:3000;"
NGINX_SCRIPT = on_page("nginx", 'assert(loadfile("/etc/nginx/spillgate-nginx.lua"))()')
NGINX_DETOURS = f"""location /rewritten {{ rewrite ^ /session last; }}
    location /named {{ try_files $uri @app; }}
    location @app {{ rewrite ^ /session break; {NGINX_APP} }}
    location /page {{ error_page 404 /sorry; try_files $uri =404; }}
    location /logged {{ rewrite ^ /session break; {NGINX_APP} log_by_lua_block {{ {NGINX_SCRIPT} }} }}
"""
# as in the script
NGINX_TIMERS_MAX = 64


def node_that_hangs_on_reports(port, reports, released):
    """Stands in for a node, which can't be made to hang on one route. It adds each report to `reports`."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            if self.path.startswith("/v1/report/"):
                reports.append(self.path)
                released.wait()

            self.send_response(200)
            self.send_header("Spillgate-Report", "401")
            self.send_header("Content-Length", "0")
            self.send_header("Connection", "close")
            self.end_headers()

        def log_message(self, *_):
            pass

    return serving(http.server.ThreadingHTTPServer(("127.0.0.1", port), Handler))


class Nginx(Gateway, unittest.TestCase):
    integration = gateways.NGINX
    scripts = ("spillgate-nginx.lua",)
    detours = before("location / {", NGINX_DETOURS)
    indirect_paths = ("/rewritten", "/named", "/page", "/logged")

    def old_configuration(self):
        return {"nginx.conf": gateways.without_system_folders(old_file("nginx-lua.conf"))}

    def test_reports_that_hang_are_bounded_and_delay_no_response(self):
        app = self.start()
        reports = []
        released = threading.Event()
        self.enterContext(node_that_hangs_on_reports(app.daemon_ports["http"], reports, released))
        self.addCleanup(released.set)

        with app.logging("too many timers are running"):
            self.assertEqual({log_in(app, "eve").body for _ in range(2 * NGINX_TIMERS_MAX)}, {ERROR_PAGE})
        until("the reports have arrived", lambda: len(reports) >= NGINX_TIMERS_MAX)
        self.assertEqual(len(reports), NGINX_TIMERS_MAX)

    def test_the_server_for_a_second_node_passes_only_checks_and_reports(self):
        app = Application(self.integration, self.enterContext(ExitStack()), "long timeout", "second")
        with node(app):
            paths = ("/v1/allow/web", "/v1/report/web/401", "/v1/limits")
            statuses = [request(app.ports["8469"], path, headers={"accept": "*/*"}).status for path in paths]
        self.assertEqual(statuses, [200, 403, 404])

    def test_doctor_names_the_rule_if_the_server_for_a_second_node_rejects_reports(self):
        edits = {"~ ^/v1/(allow|report)/": "/v1/allow/"}
        app = Application(self.integration, self.enterContext(ExitStack()), "long timeout", "second", edits=edits)
        with node(app):
            until("the node notices", lambda: log_in(app, "eve") and lacks_reports(app))


class Haproxy(Gateway, unittest.TestCase):
    integration = gateways.HAPROXY
    configuration = "haproxy.cfg"
    scripts = ("spillgate.lua",)
    detours = before("default_backend", "http-request set-path /session\nhttp-request set-header x-api-key other\n")
    indirect_paths = ("/rewritten",)

    def test_each_of_two_rules_gets_its_report(self):
        app = self.start(
            before(gateways.HAPROXY_ASKS, "http-request lua.spillgate nginx if { nbsrv(spillgate) gt 0 }\n")
        )
        with node(app):
            log_in(app, "eve")
            self.assertEqual(failures(app, "eve"), 2)


APACHE_DETOURS = """DocumentRoot /etc/apache2\nProxyPass /files !
    <Directory /etc/apache2>\nRewriteEngine on
    RewriteRule ^files/rewritten /session [L]\nRewriteRule ^files/moved /files/missing [L]\n</Directory>
    <Location /files/page>\nErrorDocument 404 /login\n</Location>
    <Location /files/fallback>\nFallbackResource /session\n</Location>
"""
APACHE_MODULES = "".join(f"LoadModule {n}_module /usr/lib/apache2/modules/mod_{n}.so\n" for n in ("rewrite", "dir"))


class Apache(Gateway, unittest.TestCase):
    integration = gateways.APACHE
    configuration = "apache.conf"
    scripts = ("spillgate-apache.lua",)
    detours = before("ServerName", APACHE_MODULES) | before("ProxyPass  ", APACHE_DETOURS)
    indirect_paths = ("/files/rewritten", "/files/moved", "/files/page", "/files/fallback")

    def test_another_scope_shows_in_doctor(self):
        app = self.start({"    LuaScope request": "LuaScope thread"})
        users = map(str, count())
        with node(app):
            until("a thread gets its second request", lambda: log_in(app, next(users)) and lacks_reports(app))


class Caddy(Gateway, unittest.TestCase):
    integration = gateways.CADDY
    configuration = "Caddyfile"
    detours = before("handle {\n\t\treverse_proxy", "rewrite /rewritten /session\n")
    detours |= before("reverse_proxy 127.0.0.1:3000", "method /inner GET\nrewrite /inner /login\n")
    indirect_paths = ("/rewritten", "/inner")

    def without_reports(self):
        return self.start(files=read("config/gateways/Caddyfile"))


ENVOY_COSTS = gateways.envoy("Envoy", "envoy-costs.yaml", {})
ENVOY_RECIPE = {
    "%BYTES_SENT%": on_page("envoy", "%CEL(response.code == 401 ? 1 : 0)%"),
    "domain: bytes": "domain: failures",
}


class Envoy(unittest.TestCase):
    def test_only_wrong_passwords_are_charged(self):
        app = Application(ENVOY_COSTS, self.enterContext(ExitStack()), "long timeout", edits=ENVOY_RECIPE)
        key = "remote_address=127.0.0.1"
        (app.directory / "node.toml").write_text(rules())
        with daemon(app.daemon_ports, None, None, ("--config", app.directory / "node.toml")):
            until("Envoy asks the node", lambda: "ratelimit" in app.get().headers)
            self.assertEqual({log_in(app, "ann", "right").status for _ in range(30)}, {200})

            for n in range(1, BURST + 2):
                self.assertTrue(is_error_page(log_in(app, "eve")))
                await_failures([app], key, n)
            self.assertTrue(is_denied(log_in(app, "eve")))
