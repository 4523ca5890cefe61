"""Converts Raft's types to and from the protobuf messages that the storage writes and the transport sends.

This is no part of either, so that neither loads the other, nor of `raft`, which needs only the standard library.
"""

from kingbus.base.pb import raft_pb2
from kingbus.raft.types import ConfState, Snapshot


def conf_state_to_pb(state: ConfState) -> raft_pb2.ConfState:
    """Convert a Raft cluster membership (voters and learners) to the protobuf message that is stored on disk and sent
    to other nodes.
    """
    return raft_pb2.ConfState(
        voters=state.voters,
        learners=state.learners,
        voters_outgoing=state.voters_outgoing,
        learners_next=state.learners_next,
        auto_leave=state.auto_leave,
    )


def conf_state_from_pb(message: raft_pb2.ConfState) -> ConfState:
    """Convert a Raft cluster membership (voters and learners) from its protobuf message to a `ConfState` object."""
    return ConfState(
        voters=tuple(message.voters),
        learners=tuple(message.learners),
        voters_outgoing=tuple(message.voters_outgoing),
        learners_next=tuple(message.learners_next),
        auto_leave=message.auto_leave,
    )


def snapshot_to_pb(snapshot: Snapshot) -> raft_pb2.Snapshot:
    """Convert a Raft snapshot to the protobuf message that is stored on disk and sent to other nodes."""
    return raft_pb2.Snapshot(
        index=snapshot.index,
        term=snapshot.term,
        conf_state=conf_state_to_pb(snapshot.conf_state),
        data=snapshot.data,
        conf_index=snapshot.conf_index,
    )


def snapshot_from_pb(message: raft_pb2.Snapshot) -> Snapshot:
    """Convert a Raft snapshot from its protobuf message to a `Snapshot` object."""
    return Snapshot(
        index=message.index,
        term=message.term,
        conf_state=conf_state_from_pb(message.conf_state),
        data=message.data,
        conf_index=message.conf_index,
    )
