"""Runs the checks that the arguments name, or all but the slow ones."""

import sys

from compose import compose
from helm import chart
from monitoring import alerts, dashboard
from packages import installation, packages
from release import binstall, crates, image, notices, publishers, versions
from systemd import unit

CHECKS = (alerts, dashboard, unit, chart, compose, image, packages, notices, binstall, crates, publishers, versions)
SLOW_CHECKS = (installation,)


def main() -> int:
    checks = {check.__name__: check for check in CHECKS + SLOW_CHECKS}
    if unknown := set(sys.argv[1:]) - set(checks):
        print(f"there is no check {', '.join(sorted(unknown))}; there are {', '.join(checks)}", file=sys.stderr)
        return 2
    failed = 0
    for name in sys.argv[1:] or [check.__name__ for check in CHECKS]:
        try:
            checks[name]()
        except Exception as error:  # the other checks are still to run
            failed += 1
            print(f"{name}: {type(error).__name__}: {error}", file=sys.stderr)
        else:
            print(f"{name}: well")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
