"""Take screenshots of the page in Chromium.

scripts/gen screenshot                   writes docs/page.png, from a real site after a failover; needs root
scripts/gen screenshot --all DIRECTORY   made-up scenes on a desktop and a phone, light and dark
"""

import argparse
import copy
import itertools
import os
import tempfile
from collections.abc import Sequence
from pathlib import Path

from kingbus.base import log
from kingbus.setup.folder.site import Site
from kingbus.version import RELEASE
from scripts.runner import environment
from tests.support import installations
from tests.support.browser import Page, opened_page
from tests.support.health.reports import Facts, healthy_report
from tests.support.scenes.named_site import OPERATOR, named_site
from tests.support.shown_page import busy_past, dies, estate, guarded, lags, leaves, teller
from tests.support.world import World

PICTURE = environment.ROOT / "docs/page.png"
SCREENS = {"desktop": (1440, 900), "phone": (390, 844)}
LAG_SECONDS = 250.0


def scenes() -> dict[str, tuple[Facts, Facts]]:
    """The report and the past of each scene."""
    healthy = healthy_report()
    faults, many, leaderless, channels = (estate(healthy, each) for each in (30, 1000, 30, 30))
    lags(faults, 16, LAG_SECONDS)
    for at in (22, 6):
        leaves(faults, at)
    lags(many, 776, LAG_SECONDS)

    for each in (*leaderless["cluster"][1:], *leaderless["cluster_status"]["members"][1:]):
        each.update(isUp=False, isLeader=False, role="voter", problem="connection refused")
    for at in reversed(range(30)):
        if at % 3 != 2:
            leaves(leaderless, at)
    leaderless["source"] = {"status": None, "error": "no leader answers"}

    orders, billing = (copy.deepcopy(channels["source"]) for _ in range(2))
    orders.update(mysql_addr="10.0.1.9:3306", current_addr="10.0.1.9:3306")
    billing.update(mysql_addr="10.0.2.9:3306", current_addr=None, seconds_behind_source=None)
    billing.update(status="connecting", error="10.0.2.9:3306: Connection refused")
    channels["named_sources"] = {"orders": orders, "billing": billing}
    for each in channels["cluster_status"]["replicas"][1::4]:
        each["channel"] = "orders"

    small, large = (estate(copy.deepcopy(healthy), each) for each in (2, 1000))
    guarded(small, 3)
    guarded(large, 64)
    dies(large, 20)
    return {
        "small-site": (small, busy_past()),
        "large-site": (large, busy_past()),
        "faults": (faults, busy_past(LAG_SECONDS)),
        "healthy": (estate(healthy, 30), busy_past()),
        "thousand": (many, busy_past(LAG_SECONDS)),
        "no-leader": (leaderless, busy_past()),
        "channels": (channels, busy_past()),
    }


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument("--all", type=Path, metavar="DIRECTORY")
    directory = parser.parse_args(words).all
    if not directory and os.geteuid() != 0:
        parser.error("only root can give the site's machines their host names")
    log.configure_logging(level="error")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as temporary:
        if directory:
            with opened_page(Path(temporary) / "profile") as page:
                take_made_up_scenes(page, directory)
        else:
            take_real_site(Path(temporary))
    return 0


def take_real_site(directory: Path) -> None:
    """Set a site up with the README's commands, kill its primary under writes, and take the manual's picture."""
    defaults = {"segment_size": "16MB", "heartbeat_interval": "250ms", "election_timeout": "1500ms"}
    world = World(directory=directory, started=[], defaults=defaults)
    try:
        with (
            named_site(world, installations.modern(), nodes=("relay1", "relay2", "relay3")) as site,
            opened_page(directory / "profile", prefix=site.on(OPERATOR)) as page,
        ):
            site.set_up()
            log_in(page, Site.load(directory / "site"))
            page.see(RELEASE, "3 running", "would take over")
            with site.application():
                site.await_commits()
                site.kill_primary()
            with site.application():
                site.await_commits()
                page.see("FAILED OVER", "writes paused", "the old source db1:3306 is down", "cool-down", seconds=60)
                page.see("every confirmed commit is in the relay", "replicating")
                picture = page.screenshot()
            site.check_rows()
    except Exception:
        world.show_logs()
        raise
    finally:
        world.end()
    PICTURE.write_bytes(picture)
    print(PICTURE)


def log_in(page: Page, site: Site) -> None:
    page.resize(*SCREENS["desktop"])
    page.accept_certificates()
    page.open(site.nodes[0].admin_url)
    page.see("Token, or NAME:PASSWORD")
    page.fill("#token", site.admin.token.reveal())
    page.click("Log in")


def take_made_up_scenes(page: Page, directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    with teller() as node:
        for scene, told in scenes().items():
            node.tell(*told)
            page.run("document.body.replaceChildren()")
            page.open(node.url)
            page.see("Throughput")
            for screen, scheme in itertools.product(SCREENS, ("light", "dark")):
                page.resize(*SCREENS[screen])
                page.prefer(scheme)
                file = directory / f"{scene}-{screen}-{scheme}.png"
                file.write_bytes(page.screenshot())
                print(file)
