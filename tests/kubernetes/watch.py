"""What holds in every case: quotas stay as they are, requests are served, and only the right alerts fire."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager

import alerts
from basics import hold, say
from load import load
from machines import MACHINES, Machine
from quotas import Quotas
from release import Release

# CoreDNS keeps the address of a replaced pod for 30 s. Only the shortened wait of this alert is as short as that.
TOO_SHORT = {"SpillgateNodeNotScraped"}


@contextmanager
def watched(
    release: Release,
    applications: list[Machine] = MACHINES,
    may_fail: bool = False,
    may_fire: Collection[str] = (),
) -> Iterator[Quotas]:
    """Runs the block under load. The block must end with pods that are one cluster."""
    quotas = Quotas(release)
    with alerts.prometheus(release), load(release, applications, quotas.used_up) as counts:
        try:
            yield quotas
        finally:
            counts.finish()
            fired = alerts.fired(release)
            say(f"{counts}; alerts: {', '.join(sorted(fired)) or 'none'}")
    hold(counts.requests > 0, "no request was sent")
    hold(counts.granted_again == 0, f"{counts.granted_again} requests were granted under a quota that was used up")
    quotas.verify()
    hold(may_fail or not counts.failures, str(counts))
    hold(fired <= {*may_fire, *TOO_SHORT}, f"alerts have fired without a reason: {fired - {*may_fire, *TOO_SHORT}}")
