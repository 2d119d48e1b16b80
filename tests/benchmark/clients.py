"""The application's CPU time for a check through a library's store, compared with its store for Redis."""

import json
import shutil
import sys
from pathlib import Path

from fleet import Fleet
from host import SERVER_CORE, Server, Setup, free_port, run
from page import ROOT, number, table

# The clients are built in a copy, so that the build adds nothing to the repository.
WORK = ROOT / "target/bench/clients"
REDIS_PY = "8.2.1"


def build_node() -> Path:
    """Builds the client for Node, and returns its folder."""
    folder = WORK / "node"
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(ROOT / "clients/node", folder, ignore=shutil.ignore_patterns("node_modules", "dist"))
    run(["npm", "ci", "--prefix", folder, "--no-fund", "--no-audit"], None)
    run([folder / "node_modules/.bin/tsc", "--project", folder], None)
    return folder


def install_python() -> Path:
    """Installs `limits` in the version of the client's tests, and the client of Redis. Returns their folder."""
    folder = WORK / "python"
    shutil.rmtree(folder, ignore_errors=True)
    options = ["--target", folder, "--constraint", ROOT / "clients/python/requirements.txt"]
    run([sys.executable, "-m", "pip", "install", *options, "limits", f"redis=={REDIS_PY}"], None)
    return folder


def versions(node: Path) -> str:
    def of(package: str) -> str:
        return f"{package} {json.loads((node / 'node_modules' / package / 'package.json').read_text())['version']}"

    runtimes = f"Node {run(['node', '--version']).strip().removeprefix('v')} and Python {sys.version.split()[0]}"
    stores = f"{of('rate-limit-redis')} with {of('ioredis')}, and that of `limits` with redis-py {REDIS_PY}"
    return f"Measured with {runtimes}. The Redis stores are\n{stores}."


def measure(setup: Setup) -> str:
    node, python, port = build_node(), install_python(), free_port()
    with Fleet(setup, "") as fleet:
        ours = fleet.single(SERVER_CORE).http
        with Server(["redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "", "--dir", WORK]) as redis:
            redis.wait_for_port(port)
            urls = [f"http://127.0.0.1:{ours}", f"redis://127.0.0.1:{port}"]
            express = json.loads(run(["node", node / "bench/express.mjs", *urls]))
            path = f"PYTHONPATH={python}:{ROOT / 'clients/python/src'}"
            script = Path(__file__).with_name("limits_storage.py")
            limits = json.loads(run(["env", path, sys.executable, "-B", script, ours, port]))
    results = {
        "express-rate-limit, one check at a time": express["one_at_a_time"],
        "express-rate-limit, 64 at a time": express["64_at_a_time"],
        "`limits` in Python, one at a time": limits,
    }
    rows = [
        [name, number(us["spillgate_us"]), number(us["redis_us"]), f"{us['spillgate_us'] / us['redis_us']:.2f}"]
        for name, us in results.items()
    ]
    heads = ["library", "with spillgate, µs", "with Redis, µs", "relative to Redis"]
    return f"{table(heads, rows)}\n\n{versions(node)}"
