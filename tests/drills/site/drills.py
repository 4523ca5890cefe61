"""Take a site through all steps, and judge its data after each."""

import time
from collections.abc import Callable

from tests.drills.site import installation, operations
from tests.drills.site.sites import Site

Step = Callable[[Site], None]
STEPS: tuple[Step, ...] = (*installation.STEPS, *operations.STEPS)


def perform(site: Site, step: Step) -> str:
    """Take one step, check the servers' rows, and return what the application has noticed."""
    began = time.monotonic()
    step(site)
    site.writers.wait_for_commit()
    noticed = site.writers.describe_since(began)
    site.writers.check([site.source, *site.replicas])
    return f"{time.monotonic() - began:.0f} s, {noticed}"
