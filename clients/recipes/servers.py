"""The processes of the tests: a daemon, and an application that is made of the code on a page."""

import http.client
import os
import re
import socket
import socketserver
import subprocess
import tempfile
import threading
import time
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import quote

HERE = Path(__file__).resolve().parent
PATIENCE = 30
TOKEN = "the-access-token-of-these-tests-0123456789"
RETURNED_PORTS = set()


def free_port():
    """A port that was free a moment ago. No port is returned twice, because its server may start much later."""
    while True:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            port = listener.getsockname()[1]
        if port not in RETURNED_PORTS:
            RETURNED_PORTS.add(port)
            return port


def until(what, look):
    """Calls `look` until it returns something true, and returns that."""
    end = time.monotonic() + PATIENCE
    while True:
        with suppress(ConnectionError):
            if found := look():
                return found
        assert time.monotonic() < end, f"not within {PATIENCE} s: {what}"
        time.sleep(0.02)


def request(port, path, method="GET", body=None):
    headers = {"content-type": "application/json", "authorization": f"Bearer {TOKEN}"}
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return SimpleNamespace(status=response.status, headers=response.headers, body=response.read().decode())


@contextmanager
def running(command, **options):
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, **options) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextmanager
def daemon(ports, limit="api=5/h", token=None, more=()):
    """Runs a daemon on the ports `http` and `resp`."""
    command = [os.environ["SPILLGATE"], "serve", "--limit", limit, *more]
    command += ["--http", f"127.0.0.1:{ports['http']}", "--resp", f"127.0.0.1:{ports['resp']}"]
    with tempfile.NamedTemporaryFile("w") as file:
        print(token, file=file, flush=True)
        command += ["--token-file", file.name] if token else []
        with running(command, env={"SPILLGATE_LOG": "error"}) as process:
            until("the daemon is ready", lambda: request(ports["http"], "/readyz").status == 200)
            try:
                yield process
            finally:
                process.kill()


@contextmanager
def relay(port, to):
    """Passes connections on to another port. Yields the list of those that it has accepted."""
    accepted = []

    def copy(source, sink):
        with suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def handle(client, address, _server):
        accepted.append(address)
        with socket.create_connection(("127.0.0.1", to)) as target:
            for end in (client, target):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=copy, args=(client, target)).start()
            copy(target, client)

    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address = daemon_threads = True

    with Server(("127.0.0.1", port), handle) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            yield accepted
        finally:
            server.shutdown()


def files_on_page(language):
    """The code blocks of a page whose first line is a comment with a file's name."""
    page = (HERE / f"../../docs/integrations/{language}.md").read_text()
    blocks = re.findall(rf"^```{language}\n((?:<\?php )?(?://|#) ([\w.]+)\n.*?)^```", page, re.MULTILINE | re.DOTALL)
    return {name: code for code, name in blocks}


class Application:
    """The code of a page in a real server, with free ports in place of those on the page."""

    def __init__(self, recipe, stack, edits, token=None):
        self.port, self.daemon_ports = free_port(), {"http": free_port(), "resp": free_port()}
        ports = {"8080": self.port, "8470": self.daemon_ports["http"], "8472": self.daemon_ports["resp"]}
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        files = files_on_page(recipe.language) | {name: (HERE / name).read_text() for name in recipe.files}
        for old, new in edits.items():
            assert any(old in code for code in files.values()), f"the page has no {old}"
            files = {name: code.replace(old, new) for name, code in files.items()}
        for name, code in files.items():
            (directory / name).write_text(re.sub("|".join(ports), lambda port: str(ports[port[0]]), code))
        self.log = directory / "log"
        environment = {name: value for name, value in os.environ.items() if name != "SPILLGATE_TOKEN"}
        environment |= {"PWD": str(directory)}
        # a file has two tokens during a rotation
        environment |= {"SPILLGATE_TOKEN": f"{token}\r\nthe-next-token\r\n"} if token else {}
        if recipe.build:
            subprocess.run(recipe.build, cwd=directory, check=True)
        log = stack.enter_context(self.log.open("ab"))
        for command in recipe.servers:
            command = [word.replace("8080", str(self.port)) for word in command]
            stack.enter_context(running(command, cwd=directory, env=environment, stdout=log, stderr=log))
        try:
            until("the application responds", lambda: self.get().status == 200)
        except AssertionError as error:
            error.add_note(self.log.read_text())
            raise

    def get(self, key="someone"):
        return request(self.port, f"/?key={quote(key, safe='')}")

    @contextmanager
    def logging(self, text):
        """Waits after the block until the application has logged this text."""
        before = self.log.stat().st_size
        yield
        until(f"the log has {text!r}", lambda: text.encode() in self.log.read_bytes()[before:])
