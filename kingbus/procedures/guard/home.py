"""Keeps the guard of a cloned machine away from the cluster.

On a clone, the machine's name leads to the copies of its node and its database server, so a guard there would judge and
change the wrong server. No member dials the copy of the node, which therefore never hears of a leader.
"""

from contextlib import suppress
from enum import Enum, auto
from typing import Final

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.admin.api.codes import NODE_DISPLACED
from kingbus.procedures.member import ClusterConnection

_HEALTH_SECONDS_MAX: Final = 3.0


class _Standing(Enum):
    UNKNOWN = auto()
    MEMBER = auto()
    DISPLACED = auto()


class HomeBoundConnection:
    """A `ClusterConnection` that leaves its first node only once that node has proved to be a member."""

    def __init__(self, member: ClusterConnection) -> None:
        self._member = member
        self._home_url = member.api.url
        self._standing = _Standing.UNKNOWN

    @property
    def api(self) -> AdminClient:
        return self._member.api

    @property
    def is_bound(self) -> bool:
        return self._standing is not _Standing.MEMBER

    def note_answer_of_leader(self) -> None:
        self._standing = _Standing.MEMBER

    def note_error(self, error: AdminApiError) -> None:
        if error.code == NODE_DISPLACED and self.api.url == self._home_url:
            self._standing = _Standing.DISPLACED

    def switch_member(self) -> bool:
        if self._standing is _Standing.UNKNOWN:
            # A member may know the leader and still fail a report, because it is far behind or its disk is full.
            with suppress(AdminApiError):
                if self.api.get_health(seconds=_HEALTH_SECONDS_MAX)["leader"]:
                    self._standing = _Standing.MEMBER
        return not self.is_bound and self._member.switch_member()
