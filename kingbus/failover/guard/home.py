"""Keeps the guard of a cloned machine away from the cluster.

On a clone, the machine's name leads to the copies of its node and its database server, so a guard there would judge and
change the wrong server. No member dials the copy of the node, which therefore never hears of a leader.
"""

import time
from contextlib import suppress
from typing import Final

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.admin.api.codes import NODE_DISPLACED, NODE_UNREACHED
from kingbus.base.background import run_in_daemon_thread
from kingbus.failover.guard.machine_note import Machine, MachineNote
from kingbus.failover.shared.member import ClusterConnection

_HEALTH_SECONDS_MAX: Final = 3.0
_REFUSAL_SECONDS_MAX: Final = 5.0
"""How long a clone's node may take to be refused, and so to say that it is."""


class HomeBoundConnection:
    """A `ClusterConnection` that stays with its first node while this machine may be a clone.

    That is so if the note is from another machine, or if there is none and the members refuse the node.
    """

    def __init__(self, member: ClusterConnection, note: MachineNote | None) -> None:
        self._member = member
        self._home_url = member.api.url
        self._note = note
        self._machine = note.compare() if note is not None else Machine.UNKNOWN
        self._has_worked = False
        self._stays_until = time.monotonic() + (0.0 if self._machine is Machine.SAME else _REFUSAL_SECONDS_MAX)
        self.is_bound = self._machine is Machine.OTHER

    @property
    def api(self) -> AdminClient:
        return self._member.api

    def note_answer_of_leader(self) -> None:
        if self._note is not None and not self._has_worked:
            run_in_daemon_thread(self._note.write)  # It may wait for name servers.
        self._has_worked, self.is_bound, self._stays_until = True, False, 0.0

    def note_error(self, error: AdminApiError) -> None:
        is_refused = error.code == NODE_DISPLACED or (error.code == NODE_UNREACHED and not self._has_worked)
        if is_refused and self.api.url == self._home_url and self._machine is not Machine.SAME:
            self.is_bound = True

    def switch_member(self) -> bool:
        if not self._has_worked and (self.is_bound or time.monotonic() < self._stays_until):
            # A member may know the leader and still fail a report, because it is far behind or its disk is full.
            with suppress(AdminApiError):
                if self.api.get_health(seconds=_HEALTH_SECONDS_MAX)["leader"]:
                    self.is_bound, self._stays_until = False, 0.0
        return not self.is_bound and time.monotonic() >= self._stays_until and self._member.switch_member()
