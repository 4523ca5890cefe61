"""Take the README's screenshot of the page, in Chromium and with made-up data.

scripts/gen screenshot                   writes docs/page.png
scripts/gen screenshot --all DIRECTORY   every scene on a desktop and a phone, light and dark
"""

import argparse
import copy
import tempfile
from collections.abc import Sequence
from pathlib import Path

from kingbus import log
from scripts.runner import environment
from tests.support.browser import opened_page
from tests.support.health.reports import Facts, healthy_report
from tests.support.shown_page import busy_past, estate, lags, leaves, teller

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
    return {
        "faults": (faults, busy_past(LAG_SECONDS)),
        "healthy": (estate(healthy, 30), busy_past()),
        "thousand": (many, busy_past(LAG_SECONDS)),
        "no-leader": (leaderless, busy_past()),
        "channels": (channels, busy_past()),
    }


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument("--all", type=Path, metavar="DIRECTORY")
    directory = parser.parse_args(words).all
    log.configure(level="error")
    shown = scenes()
    pictures = {PICTURE: ("faults", "desktop", "light")}
    if directory:
        directory.mkdir(parents=True, exist_ok=True)
        pictures = {
            directory / f"{scene}-{screen}-{scheme}.png": (scene, screen, scheme)
            for scene in shown
            for screen in SCREENS
            for scheme in ("light", "dark")
        }
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as temporary,
        teller() as node,
        opened_page(Path(temporary) / "profile") as page,
    ):
        last = ""
        for file, (scene, screen, scheme) in pictures.items():
            page.resize(*SCREENS[screen])
            page.prefer(scheme)
            if scene != last:
                node.tell(*shown[scene])
                page.open(node.url)
                page.see("Throughput")
                last = scene
            file.write_bytes(page.screenshot())
            print(file)
    return 0
