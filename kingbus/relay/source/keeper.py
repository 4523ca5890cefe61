"""Stores in the Raft log two facts that a later failover needs: whether every commit that the source has completed is
in the relay, and whether the source has logged an INCIDENT event.

The module `monitor.safety` decides what to store. Nothing is stored while some node runs a kingbus version without
these records.
"""

from collections.abc import Callable

import trio

from kingbus.base.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.mysql.servers.semi_sync import SemiSyncState, find_unacknowledged_commits_problem
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.relay.source.choice.records import SourceChoiceStore
from kingbus.relay.source.monitor import safety
from kingbus.relay.source.monitor.safety import FailoverCommitSafety
from kingbus.relay.source.status import (
    ReplicationSessionSnapshot,
    assess_semi_sync_guarantee,
    compute_relay_lag_seconds,
)
from kingbus.relay.state.instances import record_source_writable


class CommitSafetyRecorder:
    """During one replication session, records in the Raft log whether all commits confirmed by the source are safe in
    the relay, and whether the source has logged an INCIDENT event.

    `is_on` says whether the source had semi-sync enabled when the session began.
    """

    def __init__(
        self,
        records: SourceChoiceStore,
        config: SourceConfig,
        *,
        facts: Callable[[], ReplicationSessionSnapshot],
        clock: Callable[[], float],
        is_on: bool,
    ) -> None:
        self._records = records
        self._config = config
        self._facts = facts
        self._clock = clock
        self._holds_since = trio.current_time() if is_on else None
        self._incident = ""
        """The position of the last binlog INCIDENT event that this object wrote to the Raft log.
        Remembering it avoids writing the incident again after an operator has cleared it.
        """

    async def record_latest_poll(self) -> None:
        """After a poll of the source, update the Raft log's record of whether confirmed commits are safe and of the
        last INCIDENT event. Raises the same errors as `SourceChoiceStore.store_source_choice`.
        """
        session, polled_at = self._facts(), trio.current_time()
        if session.dump_progress is None or not self._records.is_source_chosen:
            return
        incident = session.dump_progress.incident

        def change(choice: SourceChoice) -> None:
            if incident != self._incident:
                choice.incident = incident
            if choice.address == session.address and not session.read_only:
                record_source_writable(choice)
                _set_commit_safety(
                    choice, self._assess_commit_safety(FailoverCommitSafety.from_source_choice(choice), session)
                )

        await self._records.update_source_choice(change)
        self._incident = incident
        if not session.read_only and self._assess_commit_safety(FailoverCommitSafety(), session).is_safe:
            self._records.found_safe_at = polled_at

    def _assess_commit_safety(
        self, before: FailoverCommitSafety, session: ReplicationSessionSnapshot
    ) -> FailoverCommitSafety:
        if not self._config.semi_sync:
            return safety.assess_async_commit_safety(
                before, seconds_behind=compute_relay_lag_seconds(session, self._clock())
            )
        holds, broken = assess_semi_sync_guarantee(session)
        now = trio.current_time()
        if broken is not None:
            self._holds_since = None
        elif self._holds_since is None:
            self._holds_since = now
        quiet = None if session.dump_progress is None else session.dump_progress.seconds_since_idle_heartbeat
        since = self._holds_since
        was_quiet = quiet is not None and since is not None and now - quiet > since
        # If the source's count of acknowledged commits rose between the last two polls, the relay has everything up to
        # that commit. This holds only if no other semi-sync replica could have acknowledged in the relay's place.
        states = [poll.semi_sync for poll in session.recent_source_polls[-2:] if poll.semi_sync]
        counts = [each.acknowledged for each in states if each.clients <= each.required_ack_count]
        was_acknowledged = len(counts) > 1 and counts[1] > counts[0]
        return safety.assess_semi_sync_commit_safety(
            before, holds=holds, breach=broken, has_caught_up=was_quiet or was_acknowledged
        )


async def record_semi_sync_off_at_start(records: SourceChoiceStore, config: SourceConfig, info: SourceInfo) -> None:
    """When replication starts from a writable source that should have semi-sync on but does not, record in the Raft log
    that a failover could lose commits.

    A restart may have switched semi-sync off, and the source could die before the first regular poll notices.
    """
    is_on = info.has_semi_sync and info.semi_sync
    if not config.semi_sync or is_on or info.read_only or not records.is_source_chosen:
        return
    off = SemiSyncState(word="", settings={}) if info.has_semi_sync else None
    broken = find_unacknowledged_commits_problem(info.address, off, others=0)
    found = safety.assess_semi_sync_commit_safety(
        FailoverCommitSafety(), holds=False, breach=broken, has_caught_up=False
    )
    await records.update_source_choice(lambda choice: _set_commit_safety(choice, found))


async def record_commit_loss_risk_after_error(records: SourceChoiceStore) -> None:
    """After replication from a running source has stopped with an error, record in the Raft log that the source may now
    confirm commits that the relay lacks, unless semi-sync blocks those commits.
    """
    if records.is_source_chosen:
        await records.update_source_choice(
            lambda choice: _set_commit_safety(choice, safety.assess_commit_safety_after_error(choice))
        )


def _set_commit_safety(choice: SourceChoice, found: FailoverCommitSafety) -> None:
    choice.is_safe, choice.unsafe = found.is_safe, found.unsafe
