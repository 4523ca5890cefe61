"""After a failover, decides whether the former source may have reported success to clients for commits that never
reached the relay. Such commits must not be undone automatically. This module does no I/O.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from kingbus.mysql.binlog.event_types import GTID_EVENT_TYPES, EventType
from kingbus.mysql.binlog.events import GTID_NUMBER_OFFSET, FormatDescription
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EventHeader, is_marked_ignorable
from kingbus.mysql.binlog.mariadb import read_group_commit_id
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.semi_sync import SAFE_TIMEOUT_SECONDS_MIN

CLOCK_SKEW_TOLERANCE_SECONDS: Final = 2
"""The tolerated clock difference, in seconds, when a former source's commit times are compared with the time at which
the relay lost that source.
"""
SEMI_SYNC_BLOCKED_COMMITS_SECONDS: Final = 2
"""When semi-sync blocks a source, further commits reach its binlog for at most this many seconds.
Unreplicated commits that span a longer time show that the source did not wait for acknowledgements.
"""
UNACKED_GROUP_COMMITS_MAX: Final = 2
"""How many group commits MariaDB writes to its binlog while waiting for a semi-sync acknowledgement: the waiting group
and one more. Making the server read-only can release a third group.
"""
_LOGICAL_CLOCK_STRUCT: Final = struct.Struct("<9xqq")
"""The layout of `last_committed` and `sequence_number`, which follow the transaction number in MySQL's GTID event."""


@dataclass(slots=True, kw_only=True)
class UnreplicatedCommitsPerUptime:
    """Summarizes the commits that a former source logged between one start of its mysqld and the next, and that never
    reached the relay. The summary shows whether those commits waited for semi-sync. `times` are by the server's clock.
    """

    times: set[int] = field(default_factory=set)
    first_commits_were_relayed: bool = True
    """Whether the relay received the first transactions that mysqld logged after this start. If not, the relay never
    saw whether semi-sync was on during this run of mysqld.
    """
    was_shut_down: bool = False
    kept_committing: bool = False
    """Whether one of the former source's unreplicated commits began after another had completed.
    That proves that commits did not wait for the relay's semi-sync acknowledgement.
    """
    may_have_kept_committing: bool = False
    commit_group_count: int = 0


class UnreplicatedCommitCollector:
    """Reads a former source's binlog events, and summarizes its unreplicated commits in one
    `UnreplicatedCommitsPerUptime` for each start of mysqld. The last item of `all` covers the running mysqld.
    """

    def __init__(self) -> None:
        self.all: list[UnreplicatedCommitsPerUptime] = []
        self._is_rotated = False
        self._first_number = 0
        self._group = b""
        self._sessions: set[bytes] = set()
        self._previous_type = 0

    def process_event(self, header: EventHeader, event: bytes, *, is_own: bool) -> None:
        if header.type == EventType.FORMAT_DESCRIPTION:
            if not self._is_rotated:
                # A binlog file that no Rotate event announced begins with a start of mysqld. For the first file of the
                # stream, rely on the `created` timestamp instead, which the server clears if it skips that file's first
                # transaction.
                is_start = bool(self.all or FormatDescription.decode(event).created)
                self.all.append(UnreplicatedCommitsPerUptime(first_commits_were_relayed=not is_start))
                self._sessions, self._group = set(), b""
            self._is_rotated, self._first_number = False, 0
        elif header.type == EventType.ROTATE:
            # Count only Rotate events that were really written to a binlog file. The artificial Rotate events that the
            # server adds to a replication stream have a zero timestamp.
            self._is_rotated |= bool(header.timestamp)
        elif header.type == EventType.STOP:
            self.all[-1].was_shut_down = True
        elif is_own and not self.all[-1].kept_committing:
            self._add_unreplicated_event(self.all[-1], header, event)
        if not is_marked_ignorable(event):
            self._previous_type = header.type

    def _add_unreplicated_event(self, run: UnreplicatedCommitsPerUptime, header: EventHeader, event: bytes) -> None:
        if header.type in GTID_EVENT_TYPES:
            run.times.add(header.timestamp)
        if header.type == EventType.GTID_MARIADB:
            group = read_group_commit_id(event)
            if not group or group != self._group:
                run.commit_group_count += 1
            self._group = group
        elif header.type == EventType.GTID and len(event) >= GTID_NUMBER_OFFSET + _LOGICAL_CLOCK_STRUCT.size:
            last_committed, number = _LOGICAL_CLOCK_STRUCT.unpack_from(event, GTID_NUMBER_OFFSET)
            self._first_number = self._first_number or number
            run.may_have_kept_committing |= last_committed >= self._first_number
            # A commit whose `last_committed` refers to another unreplicated commit normally proves that commits did not
            # wait for semi-sync. It proves nothing right after a server start: until the first commit has ended, MySQL
            # logs each commit as depending on the previous commit.
            run.kept_committing = run.may_have_kept_committing and run.first_commits_were_relayed
        elif header.type == EventType.QUERY and self._previous_type in GTID_EVENT_TYPES:
            session = event[EVENT_HEADER_BYTES : EVENT_HEADER_BYTES + 4]
            run.kept_committing = session in self._sessions
            self._sessions.add(session)


def reasons_commits_may_be_confirmed(
    runs: list[UnreplicatedCommitsPerUptime], facts: DatabaseServerFacts, *, lost_at: float
) -> Iterator[str]:
    """Yield the reasons why a former source may have reported success to a client for a commit that never reached the
    relay.

    `lost_at` is the Unix time at which a failover replaced the server while semi-sync was known to protect its commits,
    or 0 if the relay has no such record.
    """
    *earlier, present = runs
    semi_sync = facts.semi_sync
    waits = (
        semi_sync is not None
        and semi_sync.makes_commits_wait_for_ack
        and semi_sync.timeout_seconds >= SAFE_TIMEOUT_SECONDS_MIN
    )
    went_on = "it went on committing, so semi-sync was off or had timed out"
    if not lost_at:
        yield "the relay has no record that this server's commits waited for semi-sync"
    for run in (each for each in earlier if each.times):
        if run.was_shut_down:
            yield "the server was shut down cleanly, which confirms the commits that are waiting for semi-sync"
        if not run.first_commits_were_relayed or max(run.times) > lost_at + CLOCK_SKEW_TOLERANCE_SECONDS:
            yield "the server committed these transactions while the relay did not see semi-sync enabled on that server"
        if (
            run.kept_committing
            or run.commit_group_count > UNACKED_GROUP_COMMITS_MAX
            or max(run.times) - min(run.times) > SEMI_SYNC_BLOCKED_COMMITS_SECONDS
        ):
            yield went_on
    if present.kept_committing or present.commit_group_count > UNACKED_GROUP_COMMITS_MAX + 1:
        yield went_on
    # Report semi-sync being off only if that is relevant to the unreplicated commits. A server without SET PERSIST
    # forgets semi-sync at a restart, so its current setting says nothing about commits before the restart.
    if not waits and (present.times or facts.dialect.supports_set_persist):
        yield "the server's semi-sync is off, or can time out and confirm commits without an acknowledgement"
    if present.times and not present.first_commits_were_relayed and semi_sync is not None:
        if facts.may_have_toggled_semi_sync and (facts.started < lost_at or present.may_have_kept_committing):
            yield "the server restarted, and semi-sync may have been switched on only later than these commits"
        if semi_sync.clients:
            yield "another replica acknowledges this server's semi-sync commits"
