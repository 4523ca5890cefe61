"""Configures the Raft library (`kingbus.raft`) for a node: its parameters, storage adapter, logger and initial state.

This module must not depend on `RaftDriver`.
"""

import logging
import random as random_module
from collections.abc import Callable

from kingbus.base.errors import REPLACE_MEMBER_ADVICE
from kingbus.base.membership.cluster import Cluster
from kingbus.cluster.node.errors import RestartError
from kingbus.cluster.node.machine import DurableRaftLog
from kingbus.cluster.node.status import NodeSettings
from kingbus.cluster.storage.errors import CorruptRecordError
from kingbus.raft.config import RaftConfig
from kingbus.raft.errors import UnreadableError
from kingbus.raft.types import ConfState, Entry, HardState, Snapshot


class RaftLibraryLogger:
    """Forwards the Raft library's log messages to Python's logging, demoting info messages to debug and warnings to
    info.

    The wording of the messages cannot be changed, because test data taken from etcd checks it.
    """

    def __init__(self) -> None:
        self._logger = logging.getLogger("kingbus.raft")

    def debug(self, msg: str, /, *args: object) -> None:
        """Discard a debug message from the Raft library, which would otherwise log several lines for every message
        between members.
        """

    def info(self, msg: str, /, *args: object) -> None:
        self._logger.debug(msg, *args)

    def warning(self, msg: str, /, *args: object) -> None:
        self._logger.info(msg, *args)

    def error(self, msg: str, /, *args: object) -> None:
        self._logger.error(msg, *args)


class RaftStorageAdapter:
    """Adapts the log on disk to the storage interface of the Raft algorithm, and supplies the node's initial Raft
    state.
    """

    def __init__(self, log: DurableRaftLog, hard_state: HardState, conf_state: ConfState) -> None:
        self._initial = hard_state, conf_state
        self._log = log
        self.first_index = log.first_index
        self.last_index = log.last_index
        self.snapshot: Callable[[], Snapshot] = log.snapshot

    def initial_state(self) -> tuple[HardState, ConfState]:
        return self._initial

    def entries(self, lo: int, hi: int, max_size: int) -> list[Entry]:
        try:
            return self._log.entries(lo, hi, max_size)
        except CorruptRecordError as error:
            raise UnreadableError(str(error)) from error

    def term(self, index: int) -> int:
        try:
            return self._log.term(index)
        except CorruptRecordError as error:
            raise UnreadableError(str(error)) from error


def to_raft_conf_state(cluster: Cluster) -> ConfState:
    """Convert the cluster's member list to a Raft `ConfState` with the ids of voters and learners.

    While a voter is being replaced, `auto_leave` is set, so that the leader ends joint consensus by itself.
    """
    return ConfState(
        voters=cluster.voters, learners=cluster.learners, voters_outgoing=cluster.outgoing, auto_leave=cluster.is_joint
    )


def initial_hard_state(recorded: HardState, *, applied: int, log: DurableRaftLog) -> HardState:
    """Return the Raft term, vote and commit index with which a node starts. The `recorded` commit index is raised to
    `applied`, because applied entries must have been committed.

    Raises RestartError if committed or not yet applied entries are missing from the Raft log.
    """
    commit = max(recorded.commit, applied)
    first, last = log.first_index(), log.last_index()
    if commit > last:
        raise RestartError(
            f"the log ends at index {last}, although entries up to {commit} were committed "
            f"and entries up to {applied} were applied: entries are missing from the log",
            hint=f"The log was damaged or replaced: {REPLACE_MEMBER_ADVICE}.",
        )
    if applied + 1 < first:
        raise RestartError(
            f"the log begins at index {first}, but the node's database has applied Raft entries "
            f"only up to {applied}, so the entries in between are missing",
            hint=f"The database was damaged or replaced: {REPLACE_MEMBER_ADVICE}.",
        )
    return HardState(recorded.term, recorded.vote, commit)


def build_raft_config(
    *,
    member_id: int,
    log: DurableRaftLog,
    hard_state: HardState,
    cluster: Cluster,
    applied: int,
    random: random_module.Random,
    settings: NodeSettings,
) -> RaftConfig:
    """Build the configuration of the Raft library for this member.

    Pre-vote and check-quorum are enabled. Followers do not forward proposals, because only the leader creates them. A
    leader steps down as soon as it applies its own removal from the cluster.
    """
    return RaftConfig(
        id=member_id,
        storage=RaftStorageAdapter(log, hard_state, to_raft_conf_state(cluster)),
        random=random,
        election_tick=settings.election_timeout_ticks,
        heartbeat_tick=1,
        applied=applied,
        conf_index=cluster.index,
        async_storage_writes=True,
        max_size_per_msg=settings.message_bytes_max,
        max_entries_per_msg=settings.append_message_entries_max,
        max_committed_size_per_ready=settings.apply_bytes_max,
        max_uncommitted_entries_size=settings.uncommitted_bytes_max,
        max_inflight_msgs=settings.inflight_messages_max,
        max_inflight_bytes=settings.inflight_bytes_max,
        check_quorum=True,
        pre_vote=True,
        disable_proposal_forwarding=True,
        step_down_on_removal=True,
        logger=RaftLibraryLogger(),
    )
