"""Checks the manual's table of behaviours with the daemon in the variable SPILLGATE. Arguments select integrations."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import clients
import gateways
import packages
import rule_situations  # noqa: F401 (it adds to SITUATIONS)
import status_situations  # noqa: F401 (it adds to SITUATIONS)
from application import Application
from situations import SITUATIONS
from table import expected_results

INTEGRATIONS = [*packages.ALL, *gateways.ALL, *clients.ALL]
EXPECTED = expected_results(INTEGRATIONS)
# most of the time goes to waiting for timeouts
AT_ONCE = 4


def try_situation(integration, text, apps, stack):
    """Returns what happens in a situation. `apps` has the applications that run already, by their variations."""
    variations, bring_about = SITUATIONS[text]
    try:
        if variations not in apps:
            apps[variations] = Application(integration, stack, *variations)
        return bring_about(apps[variations])
    except (AssertionError, OSError) as error:
        # the application may be stuck, so the next situation gets a new one
        log = apps.pop(variations).log.read_text(errors="replace") if variations in apps else ""
        return "\n".join([repr(error), *getattr(error, "__notes__", []), *log.splitlines()[-3:]])


def check(integration):
    """Prints the results that differ from the table, and returns how many do."""
    begun, apps = time.monotonic(), {}
    expected = {text: results[integration.name] for text, results in EXPECTED.items() if integration.name in results}
    with ExitStack() as stack:
        seen = {text: try_situation(integration, text, apps, stack) for text in expected}
    wrong = [text for text in expected if seen[text] != expected[text]]
    lines = [
        f"{'FAILED' if wrong else 'ok':6} {integration.name}: {len(seen)} situations, {time.monotonic() - begun:.0f} s"
    ]
    lines += [f"  {text}\n    expected: {expected[text]}\n    seen:     {seen[text]}" for text in wrong]
    print("\n".join(lines), flush=True)
    return len(wrong)


if __name__ == "__main__":
    assert EXPECTED.keys() == SITUATIONS.keys(), f"not in both the table and the tests: {EXPECTED.keys() ^ SITUATIONS}"
    by_name = {integration.name: integration for integration in INTEGRATIONS}
    with ThreadPoolExecutor(AT_ONCE) as threads:
        sys.exit(sum(threads.map(check, [by_name[name] for name in sys.argv[1:]] or INTEGRATIONS)) > 0)
