#!/usr/bin/env python3
"""Starts three nodes, sends them the traffic of a small shop, and takes the manual's picture of the dashboard."""

import argparse
import json
import math
import os
import random
import shutil
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from fleet import Daemon, Fleet, limit
from host import Setup, free_port, run
from page import ROOT

LIMITS = (
    limit("api", "100/s")
    + limit("per-user", "60/m")
    + limit("login", "5/15m", 'accuracy = "strict"\nban = { after = 10, for = "15m" }')
    + limit("monthly", "100k/month")
    + '[[limit]]\nname = "exports"\nconcurrency = 3\nlease_ttl = "1h"\n'
)
FLAGS = (
    "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-component-update "
    "--disable-sync --hide-scrollbars --window-size=1200,460 --virtual-time-budget=1500"
)


def start(fleet: Fleet) -> None:
    seeds = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    cluster = f'[cluster]\nname = "shop"\nseeds = {json.dumps(seeds)}\nsecret_file = "secret"\n'
    for name, address in zip("abc", seeds, strict=True):
        fleet.start(f'{LIMITS}{cluster}listen = "{address}"\n', None, name)

    for node in fleet.nodes:
        node.wait_until(node.is_ready)


def visit(nodes: list[Daemon]) -> None:
    """Checks one request, and waits for the next. Requests come in waves, and three users send too many."""
    number = random.choice([42, 311, 1018]) if random.random() < 0.25 else random.randrange(2000)
    # as behind a load balancer with sticky sessions
    user, node = f"user:{number}", nodes[number % len(nodes)]
    if node.check("per-user", user) and node.check("api", "all"):
        node.check("monthly", user)
    if random.random() < 0.02:
        node.check("login", random.choice([user, "198.51.100.7"]))

    time.sleep(1 / (30 + 14 * math.sin(time.monotonic() / 16)))


def take_picture(fleet: Fleet, chromium: str) -> Path:
    picture = fleet.directory / "dashboard.png"
    flags = [*FLAGS.split(), f"--user-data-dir={fleet.directory / 'chromium'}", f"--screenshot={picture}"]
    if os.geteuid() == 0:
        flags.append("--no-sandbox")

    run(["timeout", 120, chromium, *flags, f"http://127.0.0.1:{fleet.nodes[0].http}/"], core=None)
    return picture


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--spillgate", type=Path, default=ROOT / "target/debug/spillgate", metavar="PATH")
    parser.add_argument("--seconds", type=float, default=300, help="of traffic (default: 300, which fills the chart)")
    args = parser.parse_args()
    chromium = shutil.which("chromium") or parser.error("chromium is not on PATH; tests/setup/packages installs it")
    if not args.spillgate.is_file():
        parser.error(f"{args.spillgate} is missing; run `cargo build`, or name the daemon with --spillgate")

    # so that the `with` block ends its processes
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    programs = {"spillgate": args.spillgate.resolve()}
    setup = Setup(programs, ROOT / "docs/images", rounds=1, seconds=args.seconds, customers=0, nodes=[], active_keys=[])
    with Fleet(setup, LIMITS, on_disk=True) as fleet, ThreadPoolExecutor(1) as pool:
        start(fleet)
        for user, node in enumerate(2 * fleet.nodes):
            node.request("/v1/leases", {"limit": "exports", "key": f"user:{user}"})

        end = time.monotonic() + setup.seconds
        while time.monotonic() < end:
            visit(fleet.nodes)

        # the traffic goes on, or the chart would end at zero
        picture = pool.submit(take_picture, fleet, chromium)
        while not picture.done():
            visit(fleet.nodes)
        print(f"wrote {shutil.copy(picture.result(), setup.images)}")


if __name__ == "__main__":
    main()
