"""Implements `kingbus source rejoin`, which makes a former source, or another server with the source's data, a
read-only replica of the relay. An interrupted command can be repeated.

The steps are: make the server read-only, undo its unreplicated transactions, switch semi-sync off, and start
replication. In this order, no commit that waits for semi-sync is confirmed to its client, and replication never starts
on top of rows that no other server has.
"""

import tempfile
from collections.abc import Callable
from contextlib import closing, suppress
from datetime import datetime
from http import HTTPStatus
from pathlib import Path
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import EditInstance, Rewound
from kingbus.base.errors import NOTHING_CHANGED, KingbusError
from kingbus.base.texts import (
    escape_and_truncate,
    format_count_with_noun,
    format_instance_add_command,
    format_instance_seed_command,
    quote_shell_word,
)
from kingbus.failover.channel.change import remove_channels
from kingbus.failover.channel.locks import acquire_rejoin_lock
from kingbus.failover.fitness import build_possible_row_loss_obstacle
from kingbus.failover.rejoin import own_log, rewind
from kingbus.failover.rejoin.comparison import GtidHistoryComparer
from kingbus.failover.rejoin.options import (
    ErrantTransactionsError,
    PossiblyConfirmedCommitsError,
    RejoinOptions,
    ReseedRequiredError,
    RewindCannotRestoreDataError,
    ServerUuidMismatchError,
)
from kingbus.failover.rejoin.own_log import UnreplicatedTransactions
from kingbus.failover.rejoin.replication import RelayReplicationSetup
from kingbus.failover.rejoin.sets import SharedAndUnreplicatedGtids
from kingbus.failover.shared import events, package_upgrade, relay, rights, roles, statements
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.old_source import OldSourceController
from kingbus.failover.shared.relay import report_omissions
from kingbus.failover.shared.relay_accounts import grant_reserved_connection
from kingbus.failover.shared.setup_site import UnguardedSiteNote
from kingbus.mysql.binlog.gtid import abbreviate_gtid_set
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.errors import ServerError, ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.recover.undo.reports import format_row_count
from kingbus.relay.state.choice import count_gtids_of_other_servers
from kingbus.relay.state.instances import ROLE_REPLICA, ROLE_SEEDING, DatabaseInstance

JOURNAL_REQUEST_SECONDS_MAX: Final = 3.0
_REPORTED_TABLES_MAX: Final = 20


def fence(member: ClusterConnection, options: RejoinOptions, report: Callable[[str], None]) -> None:
    """Make the server read-only. Raises KingbusError on failure, or if the server is the source."""
    server = options.account.create_server_connection(options.address, login_seconds=3.0)
    with closing(OldSourceController(server, report=report)) as old:
        state = _read_state_and_verify_uuid(old.server, options.identity)
        roles.check_server_is_not_source(member.api.get_binlog_syncer_status(channel=options.channel), state)
        acquire_rejoin_lock(old.server)
        _make_read_only_persistently(old)
        for note in _stop_mariadb_scheduled_events(old.server, state):
            report(f"note: {note}")


def fence_and_detach_server(
    member: ClusterConnection, options: RejoinOptions, report: Callable[[str], None], identity: str
) -> None:
    """Make a server read-only, switch its semi-sync off, and remove its channels. Raises KingbusError."""
    with closing(OldSourceController(options.account.create_server_connection(options.address), report=report)) as old:
        server, state = old.server, _read_state_and_verify_uuid(old.server, identity)
        roles.check_server_is_not_source(member.api.get_binlog_syncer_status(channel=options.channel), state)
        acquire_rejoin_lock(server, waits=True)
        # Switch semi-sync off before removing the replication channels, because STOP REPLICA hangs while the SQL thread
        # waits for a semi-sync acknowledgement.
        server.execute_statements(statements.disable_semi_sync_statements(_make_read_only_persistently(old)))
        rewind.clear_global_tx_read_only(old)
        names = [link.name for link in state.links]
        remove_channels(server, names)
        if not state.dialect.is_mariadb:
            # Run RESET REPLICA ALL even if no channel is listed, because a channel that was copied by CLONE and failed
            # to load does not appear in SHOW REPLICA STATUS.
            server.ask(state.dialect.reset_replica_all_statement)


def _read_state_and_verify_uuid(server: AdminServerConnection, identity: str) -> DatabaseServerFacts:
    """Read a server's state. Raises ServerUuidMismatchError if the server does not have the expected UUID."""
    state = look(server)
    if identity and state.uuid != identity:
        raise ServerUuidMismatchError(
            f"{server.address} is the server {state.uuid}, not {identity}",
            hint="if the new server has the source's data, record it in the cluster: "
            f"{format_instance_add_command(server.address)}",
        ).with_outcome(NOTHING_CHANGED)
    return state


def _make_read_only_persistently(old: OldSourceController) -> DatabaseServerFacts:
    """Make the server read-only, persistently if it supports SET PERSIST."""
    state = old.force_read_only()
    if state.dialect.supports_set_persist and state.persisted_guard != "ON":
        old.server.ask(statements.fence(state.dialect))
    old.release_global_read_lock()
    return state


def _stop_mariadb_scheduled_events(server: AdminServerConnection, before: DatabaseServerFacts) -> list[str]:
    """Stop a former MariaDB source's events, which `read_only` does not stop. Return a note if that fails."""
    if not before.dialect.is_mariadb:
        return []
    return list(events.stop_events_at_old_source(server, look(server), was_on=before.runs_events))


def make_reseed_required_error(
    options: RejoinOptions, dialect: ReplicationSqlDialect, reason: str
) -> ReseedRequiredError:
    """Build the error for a server that needs a new copy of the data. Its hint is the command for that."""
    why = f"{options.address} has to be rebuilt: {reason}"
    command = format_instance_seed_command(options.address, options.account.user, can_clone=dialect.has_clone_plugin)
    if not dialect.has_clone_plugin:
        why += ". It needs a COMMAND that copies, such as conf/seed-mariadb.sh"
    return ReseedRequiredError(why, hint=command)


def advise_on_replica_config_file(state: DatabaseServerFacts) -> list[str]:
    """Return a note that tells the operator to make the replica read-only and disable semi-sync in its configuration
    file. The list is empty if the server supports SET PERSIST, which makes that unnecessary.
    """
    if state.dialect.supports_set_persist:
        return []
    variable = "read_only" if state.dialect.is_mariadb else "super_read_only"
    note = f"for its next start, put {variable} = ON into the configuration of {state.address}"
    return [UnguardedSiteNote(f"{note}, and switch semi-sync off there")]


class FormerSourceRejoiner:
    """Runs `kingbus source rejoin`, which makes a former source a read-only replica of the relay.
    All methods block, and the callback `report` receives a progress line for each step.
    """

    def __init__(self, member: ClusterConnection, options: RejoinOptions, report: Callable[[str], None]) -> None:
        self.notes: list[str] = []
        self._member = member
        self._options = options
        self._report = report
        self._address = options.address
        self._again = options.account.command("rejoin", options.address)
        self._comparison = GtidHistoryComparer(member, options)
        self._replication = RelayReplicationSetup(member, options, report)
        self._old = OldSourceController(options.account.create_server_connection(options.address), report=report)
        self._keeps_own = False
        """Whether the server may keep transactions that the source lacks. That is allowed for a replica that was added
        with `--no-promote`, because it never becomes the source.
        """

    @property
    def _server(self) -> AdminServerConnection:
        return self._old.server

    def run(self, *, judge_copy: Callable[[AdminServerConnection], str] = lambda _: "") -> None:
        """Make the server a read-only replica of the relay.

        For a freshly copied server, the callback `judge_copy` returns why its data may differ from the source's, or "".
        It is called once replication works, and before the cluster records the server as a replica that a failover may
        promote. Raises KingbusError, including ErrantTransactionsError and ReseedRequiredError.
        """
        options, api = self._options, self._member.api
        entry = roles.fetch_instance_by_address(self._member, options.channel, self._address)
        with closing(self._old):
            identity = "" if options.adds else options.identity or entry.identity
            state = _read_state_and_verify_uuid(self._server, identity)
            is_replica = bool(identity) and entry.role == ROLE_REPLICA and not entry.awaits_rejoin
            self._keeps_own = is_replica and not (entry.may_promote or options.undo_unreplicated)
            self._replication.keeps_position = self._keeps_own
            acquire_rejoin_lock(self._server, waits=options.adds)
            status = api.get_binlog_syncer_status(channel=options.channel)
            roles.check_server_is_not_source(status, state)
            roles.check_not_in_replication_group(state)
            rights.check(state, rights.REQUIRED_REJOIN_PRIVILEGES)
            if options.adds:
                roles.check_new_replica_can_join(self._member, options.channel, options.account, self._server, state)
            try:
                # Check for an unfinished data import before making the server read-only, because read_only would abort
                # the import.
                self._check_copy_is_complete(entry, state)
                self._check_no_upgrade_runs(state)
                self._fence_and_remove_extra_gtids(state)
                self._attach_server_to_relay(entry, state)
            except RewindCannotRestoreDataError as error:
                raise make_reseed_required_error(options, state.dialect, str(error)) from error
            if entry.may_promote if options.may_promote is None else options.may_promote:
                self.notes += grant_reserved_connection(self._member, options.channel, self._server, self._report)
            if options.adds or entry.identity:
                self._record_server_as_replica(entry, state, inherits=judge_copy(self._server))
            report_omissions(self._member, options.channel, self._server, look(self._server))
            if status.get("keeps_promotions"):
                api.put_binlog_syncer_rejoined({"server_uuid": state.uuid}, channel=options.channel)

    def _check_copy_is_complete(self, entry: DatabaseInstance, state: DatabaseServerFacts) -> None:
        """Refuse a server whose data a seed or an import may have left incomplete. Its GTIDs would not show that."""
        if entry.role == ROLE_SEEDING and not self._options.has_fresh_copy:
            raise RewindCannotRestoreDataError(
                "`kingbus instance seed` began to copy data to the server, and has not finished"
            )
        if state.loading:
            raise KingbusError(
                f"{self._address}: {state.loading}", hint="wait until the data import has ended, and repeat the command"
            )
        if self._options.undoes_only_unconfirmed and entry.awaits_rejoin:
            # Refuse a server whose binary log was reset by somebody else, as happens when a dump is loaded. `--rewind`
            # resets the log too, so the server's start time is recorded below. If that time is unchanged, a repeated
            # command knows that kingbus did the reset.
            is_ours = entry.started == state.started or rewind.has_unfinished_rewind(self._server)
            if state.executed and state.purged.contains(state.executed) and not is_ours:
                raise RewindCannotRestoreDataError(
                    "the server's binary log was reset, as happens when an SQL dump is loaded"
                )
            self._update_instance_record({"address": self._address, "started": state.started, "if_role": entry.role})

    def _check_no_upgrade_runs(self, state: DatabaseServerFacts) -> None:
        """Let a package's upgrade finish at a read-only server. A writable one must be fenced at once."""
        if not (state.is_writable or self._options.has_fresh_copy) and package_upgrade.is_running(self._server):
            raise KingbusError(
                f"mariadb-upgrade, or another change of the system tables, is running at {self._address}",
                hint="wait until it has ended, and repeat the command",
            )

    def _record_server_as_replica(self, entry: DatabaseInstance, state: DatabaseServerFacts, *, inherits: str) -> None:
        edit: EditInstance = {
            "address": self._address,
            "identity": state.uuid,
            "role": "replica",
            "started": state.started,
            "tls": dict(self._replication.tls),
        }
        if inherits:
            edit["inherits"] = inherits
        if self._options.may_promote is not None:
            edit["may_promote"] = self._options.may_promote
        if not self._options.adds:
            # Update the cluster's record of this server only if the recorded role is still the same, because
            # `kingbus instance seed` may have begun to overwrite the server meanwhile.
            edit["if_role"] = entry.role
        roles.forget_replaced_server(self._member, self._options.channel, self._address, state.uuid)
        self._update_instance_record(edit)

    def _update_instance_record(self, edit: EditInstance) -> None:
        try:
            self._member.api.put_instances(edit, channel=self._options.channel)
        except AdminApiError as error:
            # The API answers 503 while a cluster member runs a version that cannot record database servers.
            # `kingbus source rejoin` must work even then, so only adding a new server fails.
            if self._options.adds or error.status != HTTPStatus.SERVICE_UNAVAILABLE:
                raise

    def _fence_and_remove_extra_gtids(self, before: DatabaseServerFacts) -> None:
        """Make the server read-only, and deal with transactions that no other server has: undo them if `--rewind` was
        given, and otherwise raise ErrantTransactionsError unless the server is allowed to keep them.
        """
        if not (self._options.undo_unreplicated or self._keeps_own):
            self._refuse_unreplicated_gtids(before)
        state = _make_read_only_persistently(self._old)
        # Report the server's last restart to the relay before any transaction is undone. The undo deletes the server's
        # binlog files, which are the evidence of a crash.
        self._report_restart_to_relay(state)
        if "tx_read_only" in state.guards - before.guards:
            self.notes.append(
                f"an administrator was writing at {self._address}, which read_only does not prevent on MariaDB"
            )
        if self._options.undo_unreplicated:
            if rewind.has_unfinished_rewind(self._server):
                rights.check(state, rights.REWIND_PRIVILEGES)
                if rewind.finish_interrupted_rewind(self._old):
                    self._report(f"finished an interrupted rewind at {self._address}")
            if (split := self._find_unreplicated_gtids(state)).unreplicated_gtids:
                self._undo_unreplicated_changes(before, split)

    def _report_restart_to_relay(self, state: DatabaseServerFacts) -> None:
        """Report the server's last restart to the relay, and warn if a crash may have cost the server rows."""
        suspect = relay.report_server_start(self._member, self._options.channel, self._server, state)
        if suspect and not self._options.has_fresh_copy:
            entry = DatabaseInstance(address=self._address, identity=state.uuid, suspect=suspect)
            _, reason, hint, _ = build_possible_row_loss_obstacle(entry)
            self.notes.append(f"{reason}. No guard will promote this server until you {hint}")

    def _attach_server_to_relay(self, entry: DatabaseInstance, before: DatabaseServerFacts) -> None:
        # Make the server read-only once more. MariaDB lets administrators write despite `read_only`, so new commits may
        # be waiting for semi-sync, and switching semi-sync off would confirm them.
        state = self._old.force_read_only()
        self._check_no_unreplicated_gtids(state)
        # Switch semi-sync off, and remove its persisted settings too.
        self._server.execute_statements(statements.disable_semi_sync_statements(state))
        self._old.release_global_read_lock()
        if state.semi_sync is not None and state.semi_sync.is_enabled:
            self._report(f"switched semi-sync off at {self._address}")
        self.notes += _stop_mariadb_scheduled_events(self._server, before)
        self._disable_scheduled_events(state)
        rewind.clear_global_tx_read_only(self._old)
        self._replication.start(self._server, entry)
        self._check_no_unreplicated_gtids(state)
        self._report(f"{self._address} is a read-only replica")
        if warning := self._replication.tls_warning:
            self.notes.append(warning)
        if not self._replication.has_option_files:
            self.notes += advise_on_replica_config_file(state)
        elif state.unlogged:
            self.notes.append(
                f"restart {self._address} now that it is a replica: it can be promoted again only once its option "
                f"file has switched {state.unlogged} on"
            )

    def _disable_scheduled_events(self, state: DatabaseServerFacts) -> None:
        """Disable the scheduled events of a MySQL server.

        MySQL would run them whenever `super_read_only` is off for a moment.
        """
        schedule = None if state.dialect.is_mariadb else events.read_scheduled_events(self._server, state)
        if schedule is None or not schedule.events:
            return
        with rewind.exclusive_unlogged_session(self._old) as server:
            failures = list(events.disable_scheduled_events(server, state))
        self.notes += failures
        if not failures:
            self._report(f"disabled at {self._address}: the events {events.format_event_names(schedule.events)}")

    def _find_unreplicated_gtids(self, state: DatabaseServerFacts) -> SharedAndUnreplicatedGtids:
        split = self._comparison.split_shared_and_unreplicated(self._server, state)
        # Do not compare a freshly copied server's transactions with the relay's, because the relay may still remember
        # the diverged history that this server had before the copy.
        if not self._options.has_fresh_copy:
            self._comparison.require_shared_gtids_identical(self._server, state, split)
        return split

    def _check_no_unreplicated_gtids(self, state: DatabaseServerFacts) -> None:
        if not self._keeps_own and (
            own := self._comparison.split_shared_and_unreplicated(self._server, state).unreplicated_gtids
        ):
            raise ErrantTransactionsError(
                f"{self._address} is read-only now, but has just been written to: {abbreviate_gtid_set(own)}",
                hint=f"to undo those writes on that server, run: {self._again} --rewind",
            )

    def _refuse_unreplicated_gtids(self, state: DatabaseServerFacts) -> None:
        if rewind.has_unfinished_rewind(self._server):
            raise ErrantTransactionsError(
                f"a rewind of {self._address} was interrupted before its unreplicated transactions were fully undone",
                hint=f"finish it: {self._again} --rewind",
            )
        if not (split := self._find_unreplicated_gtids(state)).unreplicated_gtids:
            return
        with suppress(ServerError), tempfile.TemporaryFile() as spool:
            log = own_log.read_unreplicated_transactions(
                self._server, split, self._options.undone_changes_save_path, spool
            )
            self._report_unreplicated_changes(log, split)
            if log.why_not_undoable and self._options.adds:
                raise RewindCannotRestoreDataError(log.why_not_undoable)
        hint = f"take them back there: {self._again} --rewind"
        if state.is_writable:
            stop = self._options.account.command("fence", self._address)
            hint += f"; or only stop its writes: {stop}"
        raise ErrantTransactionsError(
            f"{self._address} has transactions that no replica has: {abbreviate_gtid_set(split.unreplicated_gtids)}",
            hint=hint,
        ).with_outcome(NOTHING_CHANGED)

    def _report_unreplicated_changes(self, log: UnreplicatedTransactions, split: SharedAndUnreplicatedGtids) -> None:
        self._report(f"only {self._address} has {abbreviate_gtid_set(split.unreplicated_gtids)}")
        # Report the transaction counts as "at least N" if parsing stopped early at a transaction that cannot be undone.
        least = "at least " if log.why_not_undoable else ""
        for table, use in list(log.changes_to_undo.uses.items())[:_REPORTED_TABLES_MAX]:
            count = least + format_count_with_noun(len(use.gtids), "transaction")
            self._report(
                f"  {escape_and_truncate(str(table), 140)}: {', '.join(sorted(use.row_change_kinds))} in {count}"
            )
        if log.why_not_undoable:
            self._report(
                f"  they cannot be taken back, so the server needs a fresh copy of the data: {log.why_not_undoable}"
            )
        reader = "mariadb-binlog" if self._server.get_sql_dialect().is_mariadb else "mysqlbinlog"
        self._report(
            f"saved the unreplicated transactions to a file; to see their rows: {reader} -v "
            f"{quote_shell_word(log.file)}"
        )

    def _undo_unreplicated_changes(self, before: DatabaseServerFacts, split: SharedAndUnreplicatedGtids) -> None:
        rights.check(look(self._server), rights.REWIND_PRIVILEGES)
        if running := [link for link in before.links if not link.is_stopped]:
            self._server.execute_statements(statements.stop_replication_statements(before.dialect, running))
            split = self._find_unreplicated_gtids(before)
        with tempfile.TemporaryFile() as spool:
            try:
                log = own_log.read_unreplicated_transactions(
                    self._server, split, self._options.undone_changes_save_path, spool
                )
            except ServerRefusedError as error:
                raise RewindCannotRestoreDataError(f"the server's binary log cannot be read: {error}") from error
            self._report_unreplicated_changes(log, split)
            if self._options.undoes_only_unconfirmed:
                self._check_no_commit_was_confirmed(log, before)
            if log.why_not_undoable:
                raise RewindCannotRestoreDataError(log.why_not_undoable)
            rows = rewind.undo_unreplicated_transactions(self._options.account, self._old, split, log.changes_to_undo)
        self._report(f"undid the stranded transactions at {self._address}: {format_row_count(rows)}")
        self._record_rewind_in_journal(log, split)

    def _record_rewind_in_journal(self, log: UnreplicatedTransactions, split: SharedAndUnreplicatedGtids) -> None:
        """Record in the journal that the server's unreplicated transactions were undone. A failure is ignored."""
        body: Rewound = {
            "address": self._address,
            "transactions": log.gtids.count(),
            "gtids": escape_and_truncate(str(split.unreplicated_gtids), 300),
            "file": escape_and_truncate(str(Path(log.file).absolute()), 300),
        }
        # The undo is done, so a failure to add it to the cluster's event journal must not stop the rejoin.
        with suppress(AdminApiError):
            self._member.api.put_binlog_syncer_rewound(
                body, channel=self._options.channel, seconds=JOURNAL_REQUEST_SECONDS_MAX
            )

    def _check_no_commit_was_confirmed(self, log: UnreplicatedTransactions, before: DatabaseServerFacts) -> None:
        status = self._member.api.get_binlog_syncer_status(channel=self._options.channel)
        losses = {old["server_uuid"]: old.get("lost_at") for old in status["retired"]}
        lost = losses.get(before.uuid)
        lost_at = datetime.fromisoformat(lost).timestamp() if lost else 0.0
        why = next(own_log.reasons_commits_may_be_confirmed(log.runs.all, before, lost_at=lost_at), "")
        if count_gtids_of_other_servers(before.uuid, log.gtids):
            why = "another server wrote these transactions"
        if why:
            raise PossiblyConfirmedCommitsError(
                f"{self._address} may have confirmed commits that only it has: {why}",
                hint="repeat on the current source any of these transactions that you need, "
                f"and then run: {self._again} --rewind",
            )
