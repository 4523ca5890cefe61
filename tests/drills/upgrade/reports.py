"""Reads `kingbus events` and `kingbus status` with the commands of the release and of this tree."""

from collections.abc import Iterator

from tests.drills.upgrade.released_site import ReleasedSite
from tests.drills.upgrade.sites import address
from tests.support.cluster import KingbusNode
from tests.support.waiting import wait_for

_ALL_EVENTS = 1000


def find_wrong_reports(site: ReleasedSite, *, failovers: int) -> Iterator[str]:
    """Ask one member of each version with both commands, and yield a sentence for each fault.

    `failovers` is the number of failovers so far. The events must tell each of them exactly once, although leaders of
    both versions have written the journal.
    """
    for node in {node.status()["version"]: node for node in site.cluster}.values():
        yield from _find_wrong_events(site, node, failovers)
        yield from _find_wrong_status(site, node)


def _find_wrong_events(site: ReleasedSite, node: KingbusNode, failovers: int) -> Iterator[str]:
    def count_failovers() -> int:
        events = node.get(f"/events?limit={_ALL_EVENTS}")
        return sum(each["text"].startswith("a guard promoted") for each in events)

    wait_for(lambda: count_failovers() >= failovers, what="the failover among the events")
    words = "events", f"--limit={_ALL_EVENTS}", f"--admin={node.admin_url}"
    old, new = site.released_kingbus(*words), site.kingbus(*words)
    for which, done in (("old", old), ("new", new)):
        told = done.stdout.count("a guard promoted")
        if done.returncode or done.stderr or told != failovers:
            yield f"the {which} `events` at {node.name} tells {told} failovers: {done.stderr}"
    if not new.stdout.startswith(old.stdout):
        yield f"the old and the new `events` differ at {node.name}"


def _find_wrong_status(site: ReleasedSite, node: KingbusNode) -> Iterator[str]:
    source = address(site.servers[site.source()])
    words = "status", f"--admin={node.admin_url}"
    for which, done in (("old", site.released_kingbus(*words)), ("new", site.kingbus(*words))):
        if done.returncode or done.stderr or source not in done.stdout:
            yield f"the {which} `status` at {node.name} fails: {done.stdout}{done.stderr}"
