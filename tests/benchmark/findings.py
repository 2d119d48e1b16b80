#!/usr/bin/env python3
"""Runs the scenarios of docs/internals/simulation-results.md, and writes the page's tables and plots.

With `--check` it writes nothing, and fails if a figure on the page is far from the result. It always fails if a finding
does not hold. The environment variable SPILLGATE names the program (default: target/debug/spillgate).
"""

import argparse
import csv
import json
import math
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import page
import plot

PAGE = page.ROOT / "docs/internals/simulation-results.md"
OURS = ["strict", "bounded"]
DESIGNS = [*OURS, "gossip", "central", "static", "window-counter", "demand-share", "owner-async"]
# the scenarios in which most keys keep their limit
USERS = {
    "users-zones": "a limit for each user, one region",
    "users-regions": "a limit for each user, three regions",
}
# the scenarios in which the only key keeps its limit, so that just their wrong denials are of interest
UNEVEN = {
    "user-stays": "a user stays at one node",
    "user-moves": "a user moves between nodes",
}
SCENARIOS = {
    "steady-even": "even load",
    "moving-node": "the load moves between nodes",
    "cold-flash-crowd": "a sudden crowd on a new key",
    "lossy-wan": "a slow network with losses",
    "partition-default": "a partition, with the default settings",
    "partition-even": "a partition, with `share`",
    "crash-restart": "a node crashes",
    "gc-pause": "a node pauses",
    "monthly-quota": "machines are replaced",
    "small-limits": "fewer tokens than nodes",
    **USERS,
}
# the seconds of the partition in partition-even.toml
PARTITION = (4, 12)


class Results:
    """The measures of all runs, by scenario and design."""

    def __init__(self) -> None:
        program = os.environ.get("SPILLGATE", str(page.ROOT / "target/debug/spillgate"))
        files = [str(page.ROOT / f"simulations/{name}.toml") for name in SCENARIOS | UNEVEN]
        with tempfile.TemporaryDirectory() as out:
            command = [program, "simulate", *files, "--strategy", ",".join(DESIGNS), "--seeds", "1", "--out", out]
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            if done.returncode != 0:
                raise SystemExit(f"{done.stdout}{done.stderr}the scenarios did not run as they expect")
            rows = list(csv.DictReader(Path(out, "results.csv").read_text().splitlines()))
            runs = json.loads(Path(out, "results.json").read_text())
        self.over = {(row["scenario"], row["strategy"]): float(row["overshoot_percent"]) for row in rows}
        self.used = {(row["scenario"], row["strategy"]): float(row["utilisation_percent"]) for row in rows}
        self.wrong = {(row["scenario"], row["strategy"]): float(row["wrong_refusals_percent"]) for row in rows}
        self.by_second: dict[tuple[str, str], list[float]] = {
            (run["scenario"], run["strategy"]): run["measures"]["limits"][0]["by_second"] for run in runs
        }


def findings(results: Results) -> dict[str, bool]:
    """Whether each finding holds, by its heading on the page."""
    over, used = results.over, results.used
    split, moving = "partition-even", "moving-node"
    return {
        "The limit can hold during a partition": over[split, "strict"] == 0
        and over[split, "bounded"] <= 5
        and over["partition-default", "bounded"] > 300
        and min(used[split, ours] for ours in OURS) > max(95, used[split, "central"])
        and over[split, "window-counter"] > 100,
        "The limit follows the load": min(used[moving, ours] for ours in OURS) > 95
        and max(used[moving, "static"], used[moving, "demand-share"]) < 50,
        "Designs that count afterwards overshoot": all(
            over["cold-flash-crowd", design] > 100 for design in ("gossip", "window-counter", "owner-async")
        )
        and all(over[scenario, "strict"] == 0 for scenario in SCENARIOS.keys() - {"monthly-quota"})
        and over["monthly-quota", "strict"] < 0.2,
        "Users who keep their limit are served": all(
            results.wrong[name, ours] == 0 for name in USERS | UNEVEN for ours in OURS
        )
        # only a key that keeps its limit can be denied wrongly
        and all(results.wrong[name, "static"] > 0 for name in USERS | UNEVEN),
        "A central store admits more while a node is down": all(
            90 < used[scenario, "strict"] < used[scenario, "central"] for scenario in ("crash-restart", "gc-pause")
        ),
    }


def tables(results: Results) -> dict[str, str]:
    def of(measure: dict[tuple[str, str], float], scenarios: dict[str, str]) -> str:
        def cell(value: float) -> str:
            return "<1" if 0 < value < 1 else f"{value:,.0f}"

        rows = [
            [f"[{words}](../../simulations/{name}.toml)", *(cell(measure[name, design]) for design in DESIGNS)]
            for name, words in scenarios.items()
        ]
        return page.table(["scenario", *DESIGNS], rows)

    return {
        "overshoot": of(results.over, SCENARIOS),
        "wrong denials": of(results.wrong, USERS | UNEVEN),
        "utilisation": of(results.used, SCENARIOS),
    }


def plots(results: Results) -> dict[str, str]:
    def name(design: str) -> str:
        return f"spillgate, {design}" if design in (*OURS, "gossip") else design

    shown = ("strict", "window-counter", "central")
    admitted = {name(design): results.by_second["partition-even", design][: sum(PARTITION)] for design in shown}
    used = {name(design): results.used["moving-node", design] for design in DESIGNS}
    return {
        "partition": plot.lines("Requests admitted per second, limit 1000/s", admitted, (*PARTITION, "partition")),
        "moving-load": plot.bars("Utilisation, %", {"All load goes to one of ten nodes, then to the next": used}),
    }


def is_close(shown: str, made: str) -> bool:
    """Whether two tables have the same words, and numbers that differ by at most 3 or by a tenth."""

    def same(a: str, b: str) -> bool:
        try:
            x, y = (float(cell.strip(" <").replace(",", "")) for cell in (a, b))
        except ValueError:
            return a == b
        return math.isclose(x, y, rel_tol=0.1 if min(x, y) > 110 else 0, abs_tol=3)

    old, new = shown.strip().split("|"), made.split("|")
    return len(old) == len(new) and all(map(same, old, new))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="compare the page with the results; write nothing")
    check = parser.parse_args().check
    results, text = Results(), PAGE.read_text()
    faults = []
    for finding, holds in findings(results).items():
        if not holds:
            faults.append(f"does not hold: {finding}")
        if f"## {finding}\n" not in text:
            faults.append(f"is no heading of the page: {finding}")
    for name, table in tables(results).items():
        if not check:
            page.fill(PAGE, name, table)
        elif not is_close(page.section(text, name)[0], table):
            faults.append(f"{table}\nthe table of {name} is out of date; run python3 tests/benchmark/findings.py")
    if not check:
        for name, picture in plots(results).items():
            (PAGE.parent / f"images/{name}.svg").write_text(picture)
    print("\n".join(faults) or f"{PAGE.name} agrees with the simulator")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
