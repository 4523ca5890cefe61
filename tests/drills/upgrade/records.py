"""Checks that an upgrade keeps what the release has recorded about the database servers."""

from collections.abc import Iterator
from typing import Any

from tests.drills.upgrade.released_site import NEVER_PROMOTED, ReleasedSite
from tests.drills.upgrade.sites import address, is_in_maintenance, lead
from tests.support.cluster import KingbusNode

_LASTING_KEYS = ("identity", "may_promote", "is_wiped", "held")


class RecordedInstances:
    """The instances as the release has listed them. Only their roles may change, by a failover."""

    def __init__(self, site: ReleasedSite) -> None:
        self._site = site
        self._released = _read_instances(site.cluster.leader())
        assert not self._released[address(site.servers[NEVER_PROMOTED])]["may_promote"]

    def find_changes(self) -> Iterator[str]:
        """Yield a sentence for each value that a member now lists wrongly."""
        site = self._site
        if site.source() == NEVER_PROMOTED:
            yield f"{NEVER_PROMOTED} was added with --no-promote, and has been promoted"
        source = address(site.servers[site.source()])
        for node in site.cluster:
            listed = _read_instances(node)
            for server, released in self._released.items():
                wanted = {key: released[key] for key in _LASTING_KEYS}
                wanted["role"] = "source" if server == source else "replica"
                found = {key: listed.get(server, {}).get(key) for key in wanted}
                if found != wanted:
                    yield f"{node.name} lists {server} with {found} instead of {wanted}"

    def find_unconverted_marks(self) -> Iterator[str]:
        """Yield a sentence for each wiped server that the upgraded cluster does not suspect."""
        for server, entry in _read_instances(self._site.cluster.leader()).items():
            if entry["is_wiped"] and not entry["suspect"]:
                yield f"{server} was wiped, and is not suspect after the upgrade"


def hand_over_in_maintenance(site: ReleasedSite, *, old: KingbusNode, new: KingbusNode) -> None:
    """Begin maintenance under a leader of the release, and end it under an upgraded leader."""
    lead(site.cluster, old)
    site.released_kingbus("source", "maintenance", "on").check_returncode()
    lead(site.cluster, new)
    assert is_in_maintenance(new), "the upgraded leader has forgotten the maintenance"
    site.released_kingbus("source", "maintenance", "off").check_returncode()


def _read_instances(node: KingbusNode) -> dict[str, dict[str, Any]]:
    return {row["address"]: row for row in node.get("/instances?compare=false")}
