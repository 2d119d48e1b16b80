"""A site behind a gateway, with missing pages, pages for a cache, and Basic authentication."""

import http.server
from base64 import b64encode
from contextlib import ExitStack, contextmanager
from itertools import count

from application import Application
from servers import serving


def basic(password):
    return {"authorization": "Basic " + b64encode(f"staff:{password}".encode()).decode()}


def website(port):
    """It finds no path with `missing`, and `/members` needs a password. `/cached` has another body each time."""
    numbers = count()

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            is_stranger = self.headers["authorization"] != basic("right")["authorization"]
            is_challenged = self.path.startswith("/members") and is_stranger
            self.send_response(401 if is_challenged else 404 if "missing" in self.path else 200)
            if is_challenged:
                self.send_header("WWW-Authenticate", 'Basic realm="members"')

            # for git, an empty body is an empty repository
            body = b""
            if self.path.startswith("/cached"):
                self.send_header("Cache-Control", "public, max-age=3600")
                body = f"version {next(numbers)}".encode()
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Connection", "close")
            self.end_headers()
            if body:
                self.wfile.write(body)

        def log_message(self, *_):
            pass

    return serving(http.server.ThreadingHTTPServer(("127.0.0.1", port), Handler))


@contextmanager
def before_website(integration, edits=None):
    """Runs a gateway with these edits in front of the site. The site has the port that a second node would have."""
    edits = (edits or {}) | {"3000": "8480"}
    with ExitStack() as stack:
        app = Application(integration, stack, "keyed", "long timeout", "reports", edits=edits)
        stack.enter_context(website(app.ports["8480"]))
        yield app
