"""Checks the manual's table of behaviours with the daemon in the variable SPILLGATE."""

import argparse
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import address_situations  # noqa: F401 (it adds to SITUATIONS)
import clients
import gateways
import load_situations  # noqa: F401 (it adds to SITUATIONS)
import packages
import restart_situations  # noqa: F401 (it adds to SITUATIONS)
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


def check(texts, integration):
    """Prints the results that differ from the table, and returns how many do."""
    begun, apps = time.monotonic(), {}
    expected = {text: EXPECTED[text][integration.name] for text in texts if integration.name in EXPECTED[text]}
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
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="the integrations to check; by default all")
    parser.add_argument("--only", default="", metavar="REGEX", help="selects situations by their text")
    arguments = parser.parse_args()

    texts = [text for text in EXPECTED if re.search(arguments.only, text)]
    assert texts, f"no situation matches {arguments.only}"
    by_name = {integration.name: integration for integration in INTEGRATIONS}
    chosen = [by_name[name] for name in arguments.names] or INTEGRATIONS
    with ThreadPoolExecutor(AT_ONCE) as threads:
        sys.exit(sum(threads.map(partial(check, texts), chosen)) > 0)
