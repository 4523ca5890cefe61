"""Applies the Raft log commands that concern the replication source: its configuration, which server is the source, new
connections to the source, accepted GTID gaps and diverged sources.

Each `apply_` function returns "" on success, and otherwise the reason why nothing was changed.
"""

from kingbus.base.pb.command_pb2 import (
    AcceptGap,
    ChangeToGtids,
    HistoryDiffers,
    ReceiverSession,
    SourceChoice,
    SourceConfig,
    SourceSettings,
)
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.mysql.binlog.mariadb_gtid import MYSQL, MariadbGtidPosition
from kingbus.mysql.binlog.mariadb_order import format_out_of_order_domains
from kingbus.relay.state.changes import CommandResult
from kingbus.relay.state.choice import (
    REUSED_GTID_RECORDS_MAX,
    copy_with_next_revision,
    decode_optional_gtid_set,
    find_reason_to_ignore_choice,
    update_source_for_new_config,
)
from kingbus.relay.state.contents import RelayStateData, copy_protobuf_message
from kingbus.relay.state.gaps import select_waivable_gtids
from kingbus.relay.state.places import find_reason_to_ignore_place
from kingbus.relay.state.source_variables import PRE_GTID_MODE_GTIDS_KEY, gtids_by_position


def apply_source_config(state: RelayStateData, changes: CommandResult, config: SourceConfig) -> str:
    if config.channel != state.channel:
        return f"the source configuration is for replication channel {config.channel}, which this relay does not serve"
    if not config.started or _serialize_connection_settings(config) != _serialize_connection_settings(
        state.source_config
    ):
        end_receiver_session(state, changes)
    if state.choice is not None:
        state.choice = update_source_for_new_config(
            state.choice, state.executed, state.source_config, config, state.source
        )
    state.source_config = copy_protobuf_message(config)
    return ""


def apply_source_choice(state: RelayStateData, changes: CommandResult, choice: SourceChoice) -> str:
    """Apply a Raft log command that updates the record of which database server is the replication source. If the relay
    is connected to a different server or address, that connection is invalidated. Returns "" on success, and otherwise
    the reason why nothing was changed.
    """
    if choice.channel != state.channel:
        return f"the source record is for replication channel {choice.channel}, which this relay does not serve"
    if reason := find_reason_to_ignore_choice(state.choice, choice):
        return reason
    begins_epoch = choice.HasField("place") and choice.place != state.place
    if begins_epoch and (reason := find_reason_to_ignore_place(state, choice.place)):
        return reason
    state.choice = copy_protobuf_message(choice)
    if begins_epoch:
        state.epoch = choice.place.epoch
    if begins_epoch or (state.source is not None and not _is_session_with_chosen_source(state, state.source)):
        end_receiver_session(state, changes)
    return ""


def _is_session_with_chosen_source(state: RelayStateData, session: ReceiverSession) -> bool:
    choice = state.choice
    # A restore from an archive writes the places between its sessions, before any server is chosen.
    if choice is None or (choice.HasField("place") and not choice.address):
        return True
    return (choice.address, choice.server_uuid) == (session.source_address, session.source_uuid)


def _serialize_connection_settings(config: SourceConfig | None) -> bytes:
    """Serialize the replication source's configuration without the password and the started/stopped flag. Comparing two
    results shows whether a configuration change requires a new connection to the source.
    """
    if config is None:
        return b""
    bare = copy_protobuf_message(config)
    bare.ClearField("password")
    bare.ClearField("started")
    return bare.SerializeToString(deterministic=True)


def apply_receiver_session(state: RelayStateData, changes: CommandResult, session: ReceiverSession) -> str:
    if session.channel != state.channel:
        return f"the source connection is for replication channel {session.channel}, which this relay does not serve"
    flavor = session.flavor or MYSQL
    if state.flavor not in {"", flavor}:
        return (
            f"server flavors cannot be mixed: the log comes from a {state.flavor} source, the "
            f"session from a {flavor} source"
        )
    if state.differing.get_divergence(session.source_uuid) is not None:
        return f"the transaction history of source {session.source_uuid} differs from what is stored in the relay"
    if not _is_session_with_chosen_source(state, session):
        return (
            f"server {session.source_uuid} at {session.source_address} is not the server that the "
            "cluster has chosen as its source"
        )
    has_changed = gtids_by_position(state.source) and state.source_config and state.source_config.mode == "gtid"
    if has_changed and session.mode == "position":
        return "the source connection was prepared before the relay changed to GTIDs"
    if session.epoch < state.epoch:
        return (
            "the source connection belongs to an earlier series of binlog files: epoch "
            f"{session.epoch} is over, the current one is {state.epoch}"
        )
    holds_epoch = bool(state.files) and state.files[-1].epoch == session.epoch
    if holds_epoch and state.source and state.source.source_uuid != session.source_uuid:
        return (
            "a source with another server UUID begins a new series of binlog files, so it needs "
            f"an epoch above {state.epoch}"
        )
    if state.accepted_gap and session.epoch == state.epoch:
        # Reject a source connection that was prepared before an operator accepted a GTID gap. That connection would
        # continue the old binlog file, but a new file must begin after the gap.
        return (
            "after an accepted GTID gap a new series of binlog files must begin, so the source "
            f"connection needs an epoch above {state.epoch}"
        )
    if state.is_empty:
        try:
            start_set = GtidSet.decode(session.start_set) if session.start_set else GtidSet()
        except MalformedGtidSetError as error:
            return str(error)
        state.executed = start_set.union(state.waived_gtids)
        state.purged = state.executed.copy()
    end_receiver_session(state, changes)
    state.session = changes.index
    state.epoch = session.epoch
    state.source = copy_protobuf_message(session)
    if state.choice is not None and state.choice.is_new:
        state.choice = copy_protobuf_message(state.choice)
        state.choice.is_new = False
    if session.mode:
        # Drop the relay's initial GTID set from the stored connection record, because the set has been applied and may
        # be large. A record without a `mode` is of format version 1, whose nodes kept the set; this node must keep it
        # too, so that a stored log gives the same state.
        state.source.ClearField("start_set")
    if session.source_uuid not in state.source_uuids:
        state.source_uuids.append(session.source_uuid)
    return ""


def apply_source_settings(state: RelayStateData, changes: CommandResult, settings: SourceSettings) -> str:
    if settings.channel != state.channel:
        return f"the source's settings are for replication channel {settings.channel}, which this relay does not serve"
    if state.source is None or not state.session or settings.session != state.session:
        return (
            f"the source's settings come from connection {settings.session}, but the current "
            f"connection is {state.session}"
        )
    if settings.HasField("change_to_gtids"):
        return _change_to_gtids(state, changes, settings.change_to_gtids)
    source = copy_protobuf_message(state.source)
    source.ClearField("variables")
    source.variables.update(settings.variables)
    source.gtid_mode = settings.gtid_mode
    state.source = source
    return ""


def _change_to_gtids(state: RelayStateData, changes: CommandResult, change: ChangeToGtids) -> str:
    """End the session by position, count what the relay has passed over as executed, and store the new mode."""
    if state.source is None or state.choice is None or not (state.source_config and state.source_config.awaits_gtids):
        return "no change to GTIDs has been asked for"
    try:
        passed, given_up = GtidSet.decode(change.passed), GtidSet.decode(change.given_up)
    except MalformedGtidSetError as error:
        return str(error)
    end_receiver_session(state, changes)
    _waive_gtids(state, passed.subtract(state.executed))
    if given_up:
        state.choice = copy_with_next_revision(state.choice)
        state.choice.given_up = decode_optional_gtid_set(state.choice.given_up).union(given_up).encode()
    state.source = source = copy_protobuf_message(state.source)
    state.source_config = config = copy_protobuf_message(state.source_config)
    source.variables[PRE_GTID_MODE_GTIDS_KEY] = str(state.executed.subtract(state.accepted_lost_gtids))
    source.mode, config.mode, config.awaits_gtids = "gtid", "gtid", False
    return ""


def end_receiver_session(state: RelayStateData, changes: CommandResult) -> None:
    """Mark the relay's current connection to the source as ended in the replicated state, and discard any partly
    received transaction.

    Binlog events from that connection that appear later in the Raft log are ignored.
    """
    state.session = 0
    state.next_sequence = 0
    state.ends_in_event = False
    if state.open_transaction is None:
        return
    first = state.open_transaction.index
    if state.open_transaction.HasField("row"):
        assert first == state.visible.index
        assert state.open_transaction.row.packets == state.visible.packets > 0
        changes.truncated_batch_row = (first, copy_protobuf_message(state.open_transaction.row))
        first += 1
    else:
        assert first > state.visible.index
    changes.deleted_batch_indexes = range(first, changes.index)
    state.files[-1].last_index = state.visible.index
    state.open_transaction = None


def apply_accepted_gtid_gap(state: RelayStateData, changes: CommandResult, gap: AcceptGap) -> str:
    """Apply the Raft log command with which an operator accepts that the relay will never receive certain transactions,
    and add their GTIDs to the executed set.

    The current connection to the source is ended. Returns "" on success, and otherwise the reason why nothing was
    changed.
    """
    if gap.channel != state.channel:
        return f"the GTID gap is for replication channel {gap.channel}, which this relay does not serve"
    if gap.waives:
        return _apply_waiver(state, gap)
    if state.is_empty:
        return "a relay without binlog files has no GTID gap to accept; it starts at the position in start-from"
    try:
        gtids = GtidSet.decode(gap.gtids).subtract(state.executed)
    except MalformedGtidSetError as error:
        return str(error)
    if not gtids:
        return "there is no gap to accept: none of the given GTIDs is missing from the relay"
    end_receiver_session(state, changes)
    state.executed = state.executed.union(gtids)
    # Move the relay's MariaDB GTID position to the gap's GTIDs, even if their sequence numbers are lower. For a gap
    # that an older kingbus version recorded, the highest sequence number stays the position.
    if gap.keeps_files or state.fallen:
        last = {**MariadbGtidPosition.parse(state.fallen).last, **MariadbGtidPosition.from_gtid_set(gtids).last}
        state.fallen = format_out_of_order_domains(state.executed, MariadbGtidPosition(last))
    # If an operator accepts several GTID gaps at one binlog position, keep the binlog files before that position only
    # if every gap allows it.
    state.gap_keeps_files = gap.keeps_files and (state.gap_keeps_files or not state.accepted_gap)
    state.accepted_gap = state.accepted_gap.union(gtids)
    if state.gap_keeps_files:
        state.purged = state.purged.union(gtids)
    if gap.abandoned and state.choice is not None:
        abandoned = [*gap.abandoned, *state.choice.abandoned][:REUSED_GTID_RECORDS_MAX]
        state.choice = copy_with_next_revision(state.choice)
        del state.choice.abandoned[:]
        state.choice.abandoned.extend(abandoned)
    if state.source is not None:
        # By accepting the GTID gap, the operator also accepts that the source has diverged, so clear that record.
        # Replicas that have transactions which the source lost can no longer replicate past the gap.
        state.differing.remove_divergence_record(state.source.source_uuid)
    return ""


def _apply_waiver(state: RelayStateData, gap: AcceptGap) -> str:
    """Count transactions as executed that no reader needs. Those that the relay stores stay as they are."""
    try:
        gtids = select_waivable_gtids(state, GtidSet.decode(gap.gtids))
    except MalformedGtidSetError as error:
        return str(error)
    if not gtids:
        return "there is nothing to waive: the given GTIDs are stored, or waived already"
    _waive_gtids(state, gtids)
    return ""


def _waive_gtids(state: RelayStateData, gtids: GtidSet) -> None:
    state.executed = state.executed.union(gtids)
    state.purged = state.purged.union(gtids)
    state.waived_gtids = state.waived_gtids.union(gtids)


def apply_source_divergence(state: RelayStateData, changes: CommandResult, record: HistoryDiffers) -> str:
    """Record that a source's transactions conflict with those stored in the relay, or that this conflict is resolved,
    and end any connection to that source.

    Replicas can still read the stored transactions. Returns "" on success, and otherwise the reason why nothing was
    changed.
    """
    if record.channel != state.channel:
        return (
            f"the report of a diverged source is for replication channel {record.channel}, which "
            "this relay does not serve"
        )
    if state.source is None:
        return "the relay has never been connected to a source"
    reason = state.differing.take(record)
    if not reason and state.source.source_uuid == record.source_uuid:
        end_receiver_session(state, changes)
        if record.settled:
            # The conflict with the source is resolved, so begin a new series of binlog files (epoch). The source has
            # the relay's transactions, but probably at other files and positions.
            state.epoch += 1
    return reason
