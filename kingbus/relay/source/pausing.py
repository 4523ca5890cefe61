"""Derives from a session whether the receiver may pause for a reader. This module does no I/O."""

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.protocol.providers import identify_provider
from kingbus.mysql.servers.server_info import SourcePollResult
from kingbus.relay.retention.gate import PullFacts
from kingbus.relay.source.status import DumpProgress, ReplicationSessionSnapshot


def derive_pull_facts(
    session: ReplicationSessionSnapshot,
    *,
    dump: DumpProgress | None,
    poll: SourcePollResult | None,
    is_promoting: bool,
    newest: FileRow | None,
    now: float,
) -> PullFacts:
    """Return the facts of a started receiver, whose log ends with the file `newest`."""
    # Without a dump nothing is held back: the receiver connects although a purge is postponed.
    is_awaited = is_promoting or (dump is not None and _may_commits_wait(dump, poll))
    if dump is None or newest is None:
        return PullFacts(is_awaited=is_awaited)
    # A replayed backup has events that are older than their file.
    written_at = max(newest.last_time, newest.first_time, newest.start.created)
    lag = now + session.clock_difference - written_at
    if dump.seconds_since_idle_heartbeat is not None:
        lag = min(lag, dump.seconds_since_idle_heartbeat)
    return PullFacts(
        is_awaited=is_awaited,
        has_semi_sync=dump.acknowledged_position is not None,
        lag_seconds=max(0.0, lag),
        source_keeps_seconds=session.source_keeps_seconds,
        is_retention_hidden=not session.source_keeps_seconds
        and (session.is_relay or identify_provider(address=session.address, file_name=newest.name) is not None),
    )


def _may_commits_wait(dump: DumpProgress, poll: SourcePollResult | None) -> bool:
    """Return whether semi-sync is on for this dump, and is not known to have timed out."""
    if dump.acknowledged_position is None:
        return False
    if dump.acknowledged_position.is_requested:
        return True
    if poll is not None and poll.semi_sync is not None:
        return poll.semi_sync.is_enabled and poll.semi_sync.is_waiting
    return dump.acknowledged_position.source_waits_for_acks
