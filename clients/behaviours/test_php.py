"""Tests what PHP-FPM's workers remember of a node: in APCu, in files, and with neither."""

import re
import signal
import socket
import socketserver
import tempfile
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import in_php
from application import INSTALLED, Application
from far_nodes import ROUND_TRIP
from servers import daemon, free_port, serving, stop, until
from test_packages import FIVE_OF_SEVEN, logged, node


def far_away(port, to):
    """Passes connections on to another port, with the delays of a long distance."""

    def copy(source, sink):
        with suppress(OSError):
            while data := source.recv(65536):
                time.sleep(ROUND_TRIP / 2)
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)

    def handle(client, _address, _server):
        # TCP's handshake
        time.sleep(ROUND_TRIP)
        with socket.create_connection(("127.0.0.1", to)) as target:
            threading.Thread(target=copy, args=(client, target), daemon=True).start()
            copy(target, client)

    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address = daemon_threads = True

    return serving(Server(("127.0.0.1", port), handle))


class Memory(unittest.TestCase):
    def start(self, *settings, variations=("second",), edits=None):
        return Application(in_php.middleware(*settings), self.enterContext(ExitStack()), *variations, edits=edits)

    def start_second_node(self, app):
        self.enterContext(daemon({"http": app.ports["8480"], "resp": free_port()}))

    def assert_all_workers_leave_a_node_that_hangs(self, app):
        address = f"http://127.0.0.1:{app.ports['8470']}"
        self.start_second_node(app)
        with daemon(app.daemon_ports) as first:
            until("the application is at the first node", lambda: app.get() and logged(app, f"is back at {address}"))
            before = app.log.stat().st_size

            stop(first)
            self.assertIsNone(app.get("under-way").headers["ratelimit"])
            with ThreadPoolExecutor(4) as threads:
                statuses = [response.status for response in threads.map(app.get, ["ann"] * 40)]
            self.assertEqual(statuses.count(200), 5)

            with app.logging(f"is back at {address}"):
                first.send_signal(signal.SIGCONT)
                until("the first node decides", lambda: app.get("ann").status == 200)

        log = app.log.read_text()[before:]
        self.assertEqual(
            [line for line in re.findall(r"\] (.*)", log) if str(app.ports["8480"]) not in line],
            [
                f"spillgate is unavailable at {address}: no response within 1 s",
                "requests that passed uncounted, because spillgate did not decide them: 1",
                f"spillgate is back at {address}",
            ],
        )

    def test_workers_share_apcu(self):
        app = self.start("-dextension=apcu")
        self.assert_all_workers_leave_a_node_that_hangs(app)
        self.assertEqual(list(app.directory.glob("spillgate-php-*")), [])

    def test_workers_share_files(self):
        app = self.start()
        self.assert_all_workers_leave_a_node_that_hangs(app)
        self.assertEqual([path.stat().st_mode & 0o777 for path in app.directory.glob("spillgate-php-*")], [0o700])

    def test_with_neither_each_request_finds_out_by_itself(self):
        outside = self.enterContext(tempfile.TemporaryDirectory())
        app = self.start(
            f"-dopen_basedir=/etc/apache2:{INSTALLED}:/usr/share/php",
            edits={"[sys_temp_dir] = ${PWD}": f"[sys_temp_dir] = {outside}"},
        )
        self.start_second_node(app)
        self.assertEqual([app.get("ann").status for _ in FIVE_OF_SEVEN], FIVE_OF_SEVEN)

        with daemon(app.daemon_ports) as first:
            stop(first)
            self.assertEqual([app.get("bob").status for _ in FIVE_OF_SEVEN], FIVE_OF_SEVEN)
            self.assertEqual(logged(app, "no response within 0.1 s"), len(FIVE_OF_SEVEN))

            first.send_signal(signal.SIGCONT)
            until("the first node decides", lambda: app.get("bob").status == 200)

    def test_a_distant_node_with_tls_comes_back(self):
        app = self.start(variations=("long timeout", "tls"))
        config = app.directory / "node.toml"
        config.write_text('[http]\ntls = { cert = "api.pem", key = "api.key" }\n')
        ports = {"http": free_port(), "resp": free_port()}

        with far_away(app.daemon_ports["http"], ports["http"]), node(app, ports, more=("--config", config)):
            self.assertEqual(logged(app, "is back at https://"), 1)
            self.assertTrue(app.get().headers["ratelimit"])
