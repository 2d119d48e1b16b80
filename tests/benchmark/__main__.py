"""Builds the programs, runs the parts of the benchmark, and writes their results; see tests/benchmark/run."""

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import time
import traceback
from dataclasses import replace
from pathlib import Path

import checks
import clients
import core
import customers
import denials
import gateways
import gossip
import growth
import leases
import neighbours
import network
import nodes
import page
import peers
import php
import plans
import recording
import replay
import scripts
import settings
import shared
import stores
import usage
import webhooks
from host import Setup, machine, run

MODULES = (
    network,
    neighbours,
    peers,
    checks,
    clients,
    php,
    core,
    gateways,
    gossip,
    growth,
    leases,
    customers,
    settings,
    usage,
    plans,
    nodes,
    shared,
    stores,
    scripts,
    replay,
    recording,
    denials,
    webhooks,
)
PARTS = {part.__name__: part.measure for part in MODULES}
NEED_ONLY_THE_DAEMON = {
    "clients",
    "customers",
    "denials",
    "gateways",
    "gossip",
    "growth",
    "neighbours",
    "network",
    "nodes",
    "peers",
    "php",
    "plans",
    "recording",
    "replay",
    "settings",
    "usage",
    "webhooks",
}
PAGE = page.ROOT / "docs/internals/benchmarks.md"
PROFILE = os.environ.get("SPILLGATE_BENCH_PROFILE", "dist")


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/benchmark/run")
    parser.add_argument("parts", nargs="*", help=f"any of {', '.join(PARTS)} (default: all)")
    parser.add_argument("--quick", action="store_true", help="tiny sizes, only to see that the parts run")
    parser.add_argument("--no-table", action="store_true", help="leave docs/internals/benchmarks.md as it is")
    parser.add_argument("--customers", type=int, metavar="N", help="the keys of the part `customers`")
    parser.add_argument(
        "--nodes", type=int, action="append", metavar="N", help="a cluster size for `nodes`; repeatable"
    )
    parser.add_argument("--spillgate", type=Path, metavar="PATH", help="use this daemon, and build nothing")
    args = parser.parse_args()
    if args.spillgate and not (args.parts and set(args.parts) <= NEED_ONLY_THE_DAEMON):
        parser.error(f"--spillgate is only for the parts {', '.join(sorted(NEED_ONLY_THE_DAEMON))}")
    if unknown := set(args.parts) - set(PARTS):
        parser.error(f"no part is called {', '.join(sorted(unknown))}")
    return args


def build() -> dict[str, Path]:
    """Builds all programs, and returns their paths by name."""
    command = ["cargo", "build", "--profile", PROFILE, "--locked", "--workspace"]
    command += ["--bin=spillgate", "--example=load", "--bench=check", "--bench=lease"]
    command += ["--message-format=json-render-diagnostics"]
    messages = map(json.loads, subprocess.check_output(command, text=True).splitlines())
    programs = {m["target"]["name"]: Path(m["executable"]) for m in messages if m.get("executable")}
    return programs | {"throttlecrab": Path(os.environ["SPILLGATE_BENCH_CACHE"], "bin/throttlecrab-server")}


def about(setup: Setup) -> str:
    ours, crab = (run([setup.programs[name], "--version"]).split()[-1] for name in ("spillgate", "throttlecrab"))
    redis = run(["redis-server", "--version"]).split("v=")[1].split()[0]
    programs = f"spillgate {ours} (profile `{PROFILE}`), throttlecrab {crab} and Redis {redis}"
    return f"Measured with {programs}, on {machine()}."


def main() -> int:
    args = arguments()
    # so that the `with` blocks end their processes
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    target = PAGE
    if args.quick or args.no_table or PROFILE == "dev":
        (page.ROOT / "target/bench/images").mkdir(parents=True, exist_ok=True)
        target = Path(shutil.copy(PAGE, page.ROOT / "target/bench"))
    images = target.parent / "images"
    programs = {"spillgate": args.spillgate.resolve()} if args.spillgate else build()
    setup = Setup(programs, images, rounds=9, seconds=1, customers=10**6, nodes=[10, 50], active_keys=[1000, 100_000])
    if args.quick:
        setup = replace(setup, rounds=1, seconds=0.2, customers=2000, nodes=[5], active_keys=[100])
    setup = replace(setup, customers=args.customers or setup.customers, nodes=args.nodes or setup.nodes)
    if not args.spillgate:
        page.fill(target, "machine", about(setup))
    failed = []
    for name in args.parts or PARTS:
        print(f"\n== {name}", flush=True)
        begun = time.monotonic()
        try:
            text = PARTS[name](setup)
        except Exception:
            traceback.print_exc()
            failed.append(name)
            continue
        page.fill(target, name, text)
        print(f"{text}\n({time.monotonic() - begun:.0f} s)", flush=True)
    print(f"\nwrote {target}" + (f"; these parts failed and keep their tables: {' '.join(failed)}" if failed else ""))
    return 1 if failed else 0


sys.exit(main())
