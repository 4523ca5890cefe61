"""The relay's replicated state machine: applies commands to the binlog that the cluster holds.

The state is the executed and purged GTID sets, the files, the open transaction, the valid receiver session and the
replicated configuration. `contents.py` has its fields; each kind of command has a module of its own, which
`RelayState.apply` calls.
This module must not depend on Raft, storage, sockets or clocks.

Every node applies the same commands in the same order and must reach the same state. So a command that does not fit is
*ignored with a reason*. It never raises an exception, which might occur on one node and not on another. Only broken
invariants of the state itself raise.

* The **visible end** is the end of the last event after which no transaction is open, or of what
  the source has left out right after that. Readers see nothing after it.
* A **session** is a fence. Applying one makes it the only valid session, starts its sequence at 0
  and abandons an open transaction, whose packets readers then skip.
* A **file** is identified by its ordinal, which keeps rising over all epochs. The name that clients
  see is unique among all files ever held.
* A **channel** has its own source and state; all channels share one log. The state of channel 0,
  the default one, also holds what belongs to the cluster: members, users, the key and the list of
  channels.
* A **cut** drops the beginning of the open file, which is then held from a position inside it.
* A **start** is the state just before a file began, without what can be found in the file's row and
  the list of names, so it is small enough to keep one for every file. Once the files before it are
  purged, a new node starts from it and reaches the same state as the others.
"""

from collections.abc import Iterable

from kingbus.base.pb.command_pb2 import Command
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.pb.record_pb2 import RelayState as StateRecord
from kingbus.relay.state.batches import apply_event_batch, apply_skipped_binlog_range
from kingbus.relay.state.changes import REASON_ALREADY_APPLIED, CommandResult
from kingbus.relay.state.configuration import (
    apply_backup_registration,
    apply_channel_creation,
    apply_channel_removal,
    apply_cluster_identity,
    apply_cluster_key,
    apply_file_note,
    apply_join_token,
    apply_member_attributes,
    apply_peer_tls,
    apply_server_certificate,
    apply_server_config,
    apply_site_revision,
    apply_user_changes,
)
from kingbus.relay.state.contents import RelayStateData
from kingbus.relay.state.last_lines import append_audit_lines, append_journal_lines, select_lines_up_to_index
from kingbus.relay.state.purges import apply_binlog_purge
from kingbus.relay.state.records import (
    add_audit_and_journal_lines,
    build_state_record,
    hash_relay_state,
    load_state_from_record,
    rebuild_state_at_oldest_file,
)
from kingbus.relay.state.sessions import (
    apply_accepted_gtid_gap,
    apply_receiver_session,
    apply_source_choice,
    apply_source_config,
    apply_source_divergence,
    apply_source_settings,
)


class RelayState(RelayStateData):
    """The replicated state of one replication channel (binlog files, GTID sets, source and configuration), which every
    node changes identically by applying Raft log commands.
    """

    def apply(self, index: int, command: Command, *, packet_bytes: int = 0) -> CommandResult:
        """Apply the command of Raft log entry `index` to this relay state, and return the database changes that the
        caller must write.

        `packet_bytes` is the size of the MySQL packets that follow the command in the entry. An invalid command never
        raises an exception: the result says whether the command was accepted, and why not. Applying the same index a
        second time changes nothing.
        """
        changes = CommandResult(index=index)
        if index <= self.index:
            changes.reason = REASON_ALREADY_APPLIED
            return changes
        self.check()
        self.index = index
        match command.WhichOneof("kind"):
            case "event_batch":
                reason = apply_event_batch(self, changes, command.event_batch, packet_bytes)
            case "source_skip":
                reason = apply_skipped_binlog_range(self, command.source_skip)
            case "receiver_session":
                reason = apply_receiver_session(self, changes, command.receiver_session)
            case "source_settings":
                reason = apply_source_settings(self, changes, command.source_settings)
            case "source_config":
                reason = apply_source_config(self, changes, command.source_config)
            case "source_choice":
                reason = apply_source_choice(self, changes, command.source_choice)
            case "purge":
                reason = apply_binlog_purge(self, changes, command.purge)
            case "pack_names" if command.pack_names.channel == self.channel:
                self.packs_names = True
                reason = ""
            case "server_config" if command.server_config.channel == self.channel:
                apply_server_config(self, command.server_config)
                reason = ""
            case "member_attributes" if not self.channel:
                apply_member_attributes(self, command.member_attributes)
                reason = ""
            case "user_changes" if not self.channel:
                apply_user_changes(self, command.user_changes)
                reason = ""
            case "accept_gap":
                reason = apply_accepted_gtid_gap(self, changes, command.accept_gap)
            case "history_differs":
                reason = apply_source_divergence(self, changes, command.history_differs)
            case "channel" if not self.channel:
                reason = apply_channel_creation(self, command.channel)
            case "channel_removal" if not self.channel:
                reason = apply_channel_removal(self, changes, command.channel_removal)
            case "drawn_identity" if not self.channel:
                reason = apply_cluster_identity(self, command.drawn_identity)
            case "cluster_key" if not self.channel:
                reason = apply_cluster_key(self, command.cluster_key)
            case "server_certificate" if not self.channel:
                reason = apply_server_certificate(self, command.server_certificate)
            case "peer_tls" if not self.channel:
                apply_peer_tls(self, command.peer_tls)
                reason = ""
            case "file_note" if not self.channel:
                apply_file_note(self, command.file_note)
                reason = ""
            case "audit" if not self.channel:
                reason = append_audit_lines(self, command.audit)
            case "journal" if not self.channel:
                reason = append_journal_lines(self, command.journal)
            case "backup_note" if not self.channel:
                reason = apply_backup_registration(self, command.backup_note)
            case "join_token" if not self.channel:
                reason = apply_join_token(self, command.join_token)
            case "site_revision" if not self.channel:
                reason = apply_site_revision(self, command.site_revision)
            case kind:
                reason = f"a command of kind {kind}"
        changes.reason = reason
        changes.is_accepted = not reason
        if changes.is_accepted:
            match command.WhichOneof("kind"):
                case "event_batch":
                    # For a batch of binlog events, `apply_event_batch` has already decided whether the relay state must
                    # be saved.
                    pass
                case "user_changes" | "audit" | "journal":
                    changes.checkpoint = self.is_checkpoint_due
                case _:
                    changes.checkpoint = True
        self.check()
        return changes

    def to_record(self) -> StateRecord:
        """Convert this replicated state to a protobuf message that can be saved to disk. The metadata of closed binlog
        files is left out, because it is stored separately in RocksDB.
        """
        return add_audit_and_journal_lines(build_state_record(self), self.audit, self.journal)

    @classmethod
    def from_record(cls, record: StateRecord, files: Iterable[FileRow] = ()) -> RelayState:
        """Build the replicated state as of the Raft log index `record.index` from its saved protobuf message.

        `files` is the stored metadata of the binlog files, in any order. Files that began after that index, or had been
        purged by then, are ignored. Raises UnknownStateVersionError if a newer kingbus version saved the record.
        """
        state = cls(channel=record.channel)
        load_state_from_record(state, record, files)
        return state

    def rebuild_state_at_oldest_file(self, start: StateRecord) -> StateRecord:
        """Rebuild the complete relay state as it was just before the oldest stored binlog file began, including the
        audit and journal lines of that time.

        `start` is the abridged state that was saved at that moment. The result has no earlier files, and all GTIDs
        executed until then count as purged.
        """
        audit, journal = (
            select_lines_up_to_index(self.audit, start.index),
            select_lines_up_to_index(self.journal, start.index),
        )
        return add_audit_and_journal_lines(rebuild_state_at_oldest_file(self, start), audit, journal)

    def digest(self) -> str:
        """Return a hash of this replicated state. Nodes that have applied the Raft log up to the same index must get
        the same hash.
        """
        return hash_relay_state(self)
