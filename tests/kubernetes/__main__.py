"""Runs the Helm chart in a real Kubernetes cluster of three nodes on this machine, with faults and under load."""

import argparse
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import control
import faults
import forms
import images
import machines
import programs
import sandbox
from basics import WORK, Failed, attempt, hold, say

Case = Callable[[], None]
# Most of a case is waiting. So the first two lists run side by side. The third disturbs whole machines, and runs alone.
SHARED: list[Case] = [faults.install, faults.rollouts, faults.killed, faults.wrong_values]
SEPARATE: list[Case] = [forms.deployment, forms.on_disk, forms.on_volumes, forms.upgrade, forms.rendered]
LAST: list[Case] = [faults.full_node, faults.cut_off, faults.drained, faults.vanished, faults.vanished_rollout]
CASES = {case.__name__.replace("_", "-"): case for case in SHARED + SEPARATE + LAST}


def arguments() -> argparse.Namespace:
    cases = "cases:\n" + "\n".join(f"  {name:16} {case.__doc__}" for name, case in CASES.items())
    parser = argparse.ArgumentParser(
        "tests/kubernetes/run", description=__doc__, epilog=cases, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("cases", nargs="*", metavar="CASE", help="default: all")
    parser.add_argument("--ipv6", action="store_true", help="a cluster with only IPv6; the case upgrade needs IPv4")
    parser.add_argument("--shell", action="store_true", help="run only the named cases, then a shell with kubectl")
    given = parser.parse_args()
    if unknown := set(given.cases) - set(CASES):
        parser.error(f"there is no case {', '.join(sorted(unknown))}; there are {', '.join(CASES)}")
    if not given.cases and not given.shell:
        given.cases = [name for name in CASES if not (given.ipv6 and name == "upgrade")]
    return given


def start_cluster() -> None:
    sandbox.furnish()
    images.build()
    control.start_all()
    machines.start_all()


def step(name: str, work: Case) -> bool:
    threading.current_thread().name = name
    begun, is_good = time.monotonic(), True
    try:
        work()
    except Exception:  # the other cases are still to run
        is_good = False
        say(traceback.format_exc() + attempt("kubectl", "get", "pods", "--all-namespaces", "--output", "wide").stdout)
    say(f"{'ok' if is_good else 'FAILED'}, in {time.monotonic() - begun:.0f} s")
    return is_good


def run_cases(names: list[str]) -> list[str]:
    """Returns the names of those that have failed."""

    def in_turn(cases: list[Case]) -> list[str]:
        return [name for name, case in CASES.items() if name in names and case in cases and not step(name, case)]

    separate = ThreadPoolExecutor(1).submit(in_turn, SEPARATE)
    return in_turn(SHARED) + separate.result() + in_turn(LAST)


def inside(given: argparse.Namespace) -> int:
    begun = time.monotonic()
    if not step("cluster", start_cluster):
        for log in sorted(WORK.glob("*.log")):
            print(f"-- {log.name}", *log.read_text(errors="replace").splitlines()[-10:], sep="\n")
        return 1
    failed = run_cases(given.cases)
    print(f"{len(failed)} of {len(given.cases)} cases failed, in {time.monotonic() - begun:.0f} s", *failed, flush=True)
    if given.shell:
        print(f"the servers' logs are in {WORK}; everything ends with this shell", flush=True)
        os.execvp("bash", ["bash"])
    return int(bool(failed))


def main() -> int:
    given = arguments()
    try:
        if sandbox.is_inside():
            return inside(given)
        hold(os.geteuid() == 0, "only root can make the namespaces")
        programs.fetch()
        return sandbox.enter(programs.spillgate(), given.ipv6)
    except Failed as error:
        print(error, file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        # threads that send requests must not delay the end
        os._exit(130)


if __name__ == "__main__":
    sys.exit(main())
