"""Checks that an upgrade keeps what the release has recorded about the database servers."""

from collections.abc import Iterator
from typing import Any

from tests.drills.guard.sites import OPERATOR
from tests.drills.upgrade.released_site import FAVOURITE, ReleasedSite
from tests.drills.upgrade.sites import address, is_in_maintenance, lead
from tests.support.cluster import KingbusNode
from tests.support.waiting import wait_for

_LASTING_KEYS = ("identity", "may_promote", "is_wiped", "held", "suspect", "priority", "is_approved")
_SESSIONS = "SELECT COUNT(*) FROM information_schema.processlist WHERE user = %s"


class RecordedInstances:
    """The instances as the release has listed them. Only their roles may change, by a failover."""

    def __init__(self, site: ReleasedSite) -> None:
        self._site = site
        self._released = _read_instances(site.cluster.leader())
        assert not self._released[address(site.never_promoted)]["may_promote"]
        assert not self._released[address(site.unapproved)]["is_approved"]

    def find_changes(self) -> Iterator[str]:
        """Yield a sentence for each value that a member now lists wrongly, or that has had no effect."""
        site = self._site
        if site.source() == FAVOURITE or not site.never_promoted.value("SELECT @@read_only"):
            yield "a server that is suspect, or was added with --no-promote, has been promoted"
        wait_for(lambda: site.never_promoted.value(_SESSIONS, OPERATOR), what="a guard at an approved address")
        if site.unapproved.value(_SESSIONS, OPERATOR):
            yield f"a guard has logged in at {address(site.unapproved)}, which nobody has approved"
        source = address(site.servers[site.source()])
        for node in site.cluster:
            listed = _read_instances(node)
            for server, released in self._released.items():
                wanted = {key: released[key] for key in _LASTING_KEYS}
                wanted["role"] = "source" if server == source else "replica"
                found = {key: listed.get(server, {}).get(key) for key in wanted}
                if found != wanted:
                    yield f"{node.name} lists {server} with {found} instead of {wanted}"


def find_lost_approval(site: ReleasedSite) -> Iterator[str]:
    """Record the address that the release has approved in advance, and remove it and the unapproved one."""
    site.record_without_approval(site.approved_in_advance)
    if not site.entry(site.approved_in_advance)["is_approved"]:
        yield f"the approval of {site.approved_in_advance} is lost"
    for each in (site.approved_in_advance, address(site.unapproved)):
        site.must("instance", "remove", each)


def clear_suspect_mark(site: ReleasedSite) -> None:
    """Verify the suspect server with the guards' login. Its priority must then make it the candidate."""
    server = address(site.servers[FAVOURITE])
    site.must("instance", "verify", server, "--as", OPERATOR)
    site.expected_problems.clear()
    wait_for(lambda: site.status()["failover"]["candidate"] == server, what="the new candidate", explain=site.status)


def hand_over_in_maintenance(site: ReleasedSite, *, old: KingbusNode, new: KingbusNode) -> None:
    """Begin maintenance under a leader of the release, and end it under an upgraded leader."""
    lead(site.cluster, old)
    site.released_kingbus("source", "maintenance", "on").check_returncode()
    lead(site.cluster, new)
    assert is_in_maintenance(new), "the upgraded leader has forgotten the maintenance"
    site.released_kingbus("source", "maintenance", "off").check_returncode()


def _read_instances(node: KingbusNode) -> dict[str, dict[str, Any]]:
    return {row["address"]: row for row in node.get("/instances?compare=false")}
