"""Describes a member's log in a form that does not depend on the version of kingbus, or on how the log is stored."""

from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.pb.peer_pb2 import ChannelGtids, EntryHash, LogSummary
from kingbus.cluster.node.status import NodeStatus
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.raft.errors import RaftError
from kingbus.raft.types import Entry, EntryType
from kingbus.relay.log.relays import RelayStateMachine

HASHED_ENTRIES_MAX: Final = 16
"""One entry is not enough, because a new leader's empty entry or a repeated command may be equal in different logs."""
HASHED_BYTES: Final = 256 << 10
GTID_INTERVALS_MAX: Final = 4000
"""Sets beyond this total are left out, so that a summary fits into one reply."""


def summarize(status: NodeStatus, store: RaftLogStore, relays: RelayStateMachine, log_id: int) -> LogSummary:
    """Describe this node's log as of now, without hashes of entries."""
    # Raft's own commit index may cover stored entries that a pending write is about to replace.
    committed = min(max(status.applied, store.initial_state()[0].commit), store.last_index())
    summary = LogSummary(
        log_id=log_id,
        term=status.term,
        leader=status.leader_id,
        leads=status.role == "leader",
        last_index=status.last_index,
        stored_index=store.last_index(),
        committed=committed,
        applied=relays.applied_index,
    )
    if status.is_installing:
        summary.committed = summary.stored_index = 0
        return summary
    with suppress(KingbusError, RaftError):
        summary.committed_term = store.term(committed)
    room = GTID_INTERVALS_MAX
    summary.has_all_gtids = True
    for name, channel in {"": relays.default, **relays.named}.items():
        state = channel.state
        if not state.files:
            # Until the first file, a new start position may replace the executed set. Afterwards the set only grows.
            continue
        room -= state.executed.interval_count + state.purged.interval_count
        if room < 0 or (state.source is not None and state.source.gtid_mode not in {"", "ON"}):
            summary.has_all_gtids = False
            continue
        stored = state.executed.subtract(state.purged).subtract(state.accepted_lost_gtids)
        summary.channels.append(
            ChannelGtids(number=state.channel, name=name, executed=state.executed.encode(), stored=stored.encode())
        )
    return summary


def hash_entry(entry: Entry) -> EntryHash:
    # Each founder writes the first membership entries from its own configuration, so their bytes may differ.
    data = entry.data if entry.type is EntryType.NORMAL else b"members"
    # Not the entry's CRC32: that is blind to the content of a binlog event, which ends with its own CRC32.
    return EntryHash(index=entry.index, term=entry.term, sha256=sha256(data).digest())


def hash_entries_up_to(store: RaftLogStore, ends: Iterable[int]) -> list[EntryHash]:
    """Hash the last entries up to each of `ends`, as far as they are neither purged nor damaged. This call blocks."""
    found: dict[int, EntryHash] = {}
    for end in ends:
        size = 0
        with suppress(KingbusError, RaftError):
            for index in range(end, max(end - HASHED_ENTRIES_MAX, store.first_index() - 1), -1):
                if index not in found and size < HASHED_BYTES:
                    (entry,) = store.read(index, index + 1, HASHED_BYTES)
                    found[index] = hash_entry(entry)
                    size += len(entry.data)
    return list(found.values())
