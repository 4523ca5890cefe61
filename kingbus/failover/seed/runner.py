"""Implements `kingbus instance seed`, which replaces a server's data with a copy from another server (the donor), and
attaches it to the relay. An interrupted command can be repeated.

All checks come before `_prepare_target_for_copy`, so a refusal changes nothing. From then until the server replicates,
the cluster records its role as `seeding`, which excludes it from failovers and lets a repeated command erase a partial
copy. The server's GTIDs are deleted before the copy, so having GTIDs after a restart proves that CLONE completed.
"""

import time
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Final

from kingbus.base.errors import NOTHING_CHANGED, KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import escape_and_truncate, format_instance_seed_command, format_instance_verify_command
from kingbus.failover.adoption.runner import InstanceAddRun
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.readiness.candidates import Disputed, copy_settings
from kingbus.failover.rejoin.options import RejoinOptions
from kingbus.failover.rejoin.runner import FormerSourceRejoiner, fence_and_detach_server
from kingbus.failover.review.runner import compare_with_former_source
from kingbus.failover.seed import clone, copy_command
from kingbus.failover.seed.clone import CloneDryRun
from kingbus.failover.seed.donors import DonorChooser
from kingbus.failover.shared import package_upgrade, rights, roles
from kingbus.failover.shared.contents import describe_missing_tables, read_user_table_engines
from kingbus.failover.shared.loop import DeadlinePassedError, PollingLoop
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.relay import PromotionRelayClient, get_source_address
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import ServerConnectionLostError, ServerError, ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.relay.state.instances import ROLE_SEEDING, DatabaseInstance

SEED_LOCK_NAME: Final = "kingbus_seed"
SERVER_START_SECONDS_MAX: Final = 900.0
POST_CLONE_SHUTDOWN_SECONDS: Final = 3.0
"""How many seconds a MySQL server may keep answering after CLONE has finished, before it shuts down to restart with the
copied data.
"""
_REQUIRED_PRIVILEGES: Final = rights.REQUIRED_REJOIN_PRIVILEGES + rights.REQUIRED_SEED_PRIVILEGES
_RETRY_HINT: Final = "fix the cause, and run the command again"


class ServerSeeder:
    """Copies another server's data to the server that `options` names, and makes it a replica of the relay.

    `command` is a shell command that copies instead of CLONE. The constructor and all methods block, and raise
    KingbusError.
    """

    def __init__(
        self,
        member: ClusterConnection,
        options: RejoinOptions,
        report: Callable[[str], None],
        *,
        command: str,
        may_promote: bool,
        donor: str = "",
        may_erase: bool = False,
    ) -> None:
        self._notes: list[str] = []
        self._inherited = ""
        """The reason why the new copy's rows may differ from the source's, if the server that was copied is itself
        marked as suspect. Otherwise an empty string.
        """
        self._lacking = ""
        """The names of the source's tables that are missing or empty on the new copy, formatted for a message, or an
        empty string.
        """
        self._member = member
        self._options = options
        self._report = report
        self._command, self._may_promote, self._donor, self._may_erase = command, may_promote, donor, may_erase
        # Before the slow copy, because this fails if no replica could attach to the relay.
        self._attachment = FormerSourceRejoiner(member, replace(options, has_fresh_copy=True), report)
        self._adding = InstanceAddRun(member, options, report)
        self._address = options.address
        self._server = options.account.create_server_connection(options.address, login_seconds=5.0, seconds=60.0)

    def check(self) -> None:
        """Make those checks of `run` that leave no trace. Its rehearsal of a CLONE installs a plugin."""
        entry = roles.fetch_instance_by_address(self._member, self._options.channel, self._address)
        if entry.role == ROLE_SEEDING:
            return
        with closing(self._server):
            if self._command:
                self._check_command(entry)
                return
            facts = look(self._server)
            self._check_target_can_clone(entry, facts)
            self._choose_donor(entry, facts.uuid, partial(self._check_clone_donor, facts))
            self._adding.check_relay_login()

    def run(self) -> list[str]:
        """Copy and attach, and return the notes for the operator."""
        options, leftovers = self._options, []
        if self._may_erase:
            # A former source may have the last right values, which the primary's would replace below.
            leftovers = compare_with_former_source(self._member, options.channel, options.account, options.address)
        self._copy()
        # Before it replicates, because a guard may promote it from then on.
        status = self._member.api.get_binlog_syncer_status(channel=options.channel)
        source = get_source_address(status)
        notes = copy_settings(options.account, source, options.address, self._report, Disputed.from_status(status))
        self._attachment.run(judge_copy=self._find_reason_copy_is_suspect)
        self._check_new_replica_data()
        return self._attachment.notes + self._notes + leftovers + notes

    def _copy(self) -> None:
        """Copy the data, and leave the server read-only and without replication channels. Raises KingbusError."""
        entry = roles.fetch_instance_by_address(self._member, self._options.channel, self._address)
        with closing(self._server):
            if self._command:
                self._copy_by_command(entry)
            else:
                self._copy_with_clone_plugin(entry)
            PollingLoop(self._member, clone.COPY_SECONDS_MAX, self._report, pause=1.0).run(self._describe_upgrade)
            identity = look(self._server).uuid
        # Remove the replication channels that the copy may have inherited from the donor.
        fence_and_detach_server(self._member, self._options, self._report, identity)

    def _describe_upgrade(self) -> str | None:
        return f"mariadb-upgrade runs at {self._address}" if package_upgrade.is_running(self._server) else None

    def _find_reason_copy_is_suspect(self, copy: AdminServerConnection) -> str:
        """Compare the copy's tables with the source's. Say why its data may be wrong, or return ""."""
        member, options = self._member, self._options
        try:
            self._lacking = describe_missing_tables(member, options.channel, options.account, copy, self._report)
        except ServerError as error:
            self._notes.append(f"the new copy's tables were not compared with the source's tables: {error}")
        if self._lacking:
            return f"the data copied to this server lacks tables of the source, or their rows: {self._lacking}"
        return self._inherited

    def _check_new_replica_data(self) -> None:
        """At the end of `kingbus instance seed`, tell the operator if the new replica's data may differ from the
        source's. Raise KingbusError if the replica lacks tables although it is meant to be promotable. Otherwise only
        add a note.
        """
        address, user = self._address, self._options.account.user
        entry = roles.fetch_instance_by_address(self._member, self._options.channel, address)
        if not entry.suspect:
            return
        text = f"{address} replicates, but is suspect, so no guard promotes it: {entry.suspect}"
        if self._lacking and entry.may_promote:
            hint = f"copy all tables: {format_instance_seed_command(address, user)}"
            raise KingbusError(text, hint=hint)
        self._notes.append(f"{text}. To compare its rows: {format_instance_verify_command(address)}")

    # The following methods copy the data, either with MySQL's clone plugin or with the shell command of `--with`.

    def _copy_with_clone_plugin(self, entry: DatabaseInstance) -> None:
        server, account = self._server, self._options.account
        facts = self._wait_until_server_is_up() if entry.role == ROLE_SEEDING else look(server)
        self._check_target_can_clone(entry, facts)
        if self._has_finished_earlier_clone(entry, facts):
            self._adding.check_relay_login()
            self._report(f"{self._address} has its copy already from an interrupted run, so the clone is skipped")
            return
        with CloneDryRun(server, account, self._report) as rehearsal:

            def check_donor(other: AdminServerConnection, found: DatabaseServerFacts) -> None:
                self._check_clone_donor(facts, other, found)
                rehearsal.run(other)

            donor = self._choose_donor(entry, facts.uuid, check_donor)
            with closing(account.create_server_connection(donor.address)) as other:
                tables = read_user_table_engines(other)
            self._adding.check_relay_login()
        self._prepare_target_for_copy(entry, facts)
        # Record the server's start time just before the clone. If this command is interrupted, a changed start time
        # tells the next run that the clone finished and restarted the server. Record nothing if the donor's data is
        # suspect: the next run would not know that, so it must clone again.
        if not self._inherited:
            self._member.api.put_instances(
                {"address": self._address, "started": facts.started}, channel=self._options.channel
            )
        self._report(f"cloning {donor.address} to {self._address}")
        try:
            restarts = clone.clone_from_donor(server, donor.address, account, self._report)
        except ServerRefusedError as error:
            raise KingbusError(f"the clone has failed: {error}", hint=_RETRY_HINT) from error
        now = self._wait_until_server_is_up(ended=facts.started if restarts else 0)
        if now.started == facts.started or now.missing_gtids(donor.executed):
            raise KingbusError(f"the clone was interrupted at {self._address}", hint=_RETRY_HINT)
        self._check_copy_has_gtids_and_tables(now, donor, tables)

    def _check_target_can_clone(self, entry: DatabaseInstance, facts: DatabaseServerFacts) -> None:
        self._check_target_may_be_erased(entry, facts)
        if not facts.dialect.has_clone_plugin:
            why = f"{self._address} ({facts.version}) has no CLONE"
            raise KingbusError(why, hint=clone.COPY_COMMAND_HINT)

    def _check_clone_donor(
        self, facts: DatabaseServerFacts, donor: AdminServerConnection, found: DatabaseServerFacts
    ) -> None:
        self._check_donor_privileges(donor, found)
        clone.check_clone_prerequisites(self._server, facts, donor, found)

    def _has_finished_earlier_clone(self, entry: DatabaseInstance, facts: DatabaseServerFacts) -> bool:
        """Tell whether an interrupted run has left a whole CLONE that can still replicate from the relay."""
        is_restarted = _is_resuming_earlier_seed(entry, facts) and entry.started not in {0, facts.started}
        if not (is_restarted and facts.executed):
            return False
        status = self._member.api.get_binlog_syncer_status(channel=self._options.channel)
        relayed = GtidSet.parse(status["executed_gtid_set"])
        purged = GtidSet.parse(status["purged_gtid_set"])
        return relayed.contains(facts.executed) and facts.executed.contains(purged)

    def _check_command(self, entry: DatabaseInstance) -> tuple[DatabaseServerFacts | None, DatabaseServerFacts]:
        """Check a copy by command. Return the state of the server, unless it is down, and that of the donor."""
        command, account = self._command, self._options.account
        copy_command.check_command_can_start(command)
        facts = None
        try:
            facts = look(self._server)
        except ServerConnectionLostError:
            # Continue although the server to overwrite is down, if an earlier `kingbus instance seed` was interrupted.
            # Its partial copy may keep mysqld from starting.
            if entry.role != ROLE_SEEDING:
                raise
        else:
            self._check_target_may_be_erased(entry, facts)
        identity = entry.identity if facts is None else facts.uuid
        donor = self._choose_donor(entry, identity, self._check_donor_privileges)
        environment = copy_command.build_command_environment(account, donor=donor.address, target=self._address)
        if facts is not None:
            if facts.dialect.flavor != donor.dialect.flavor:
                raise KingbusError(
                    f"{self._address} ({facts.version}) cannot use the GTIDs of {donor.address} "
                    f"({donor.version}), because MySQL and MariaDB GTIDs are incompatible"
                )
            copy_command.run_script_preflight_checks(command, environment)
            self._adding.check_relay_login()
        return facts, donor

    def _copy_by_command(self, entry: DatabaseInstance) -> None:
        command, account = self._command, self._options.account
        facts, donor = self._check_command(entry)
        with closing(account.create_server_connection(donor.address)) as other:
            tables = read_user_table_engines(other)
        environment = copy_command.build_command_environment(account, donor=donor.address, target=self._address)
        if facts is not None:
            self._prepare_target_for_copy(entry, facts)
        self._report(f"copying {donor.address} to {self._address}")
        if code := copy_command.run_copy_command(command, environment):
            raise KingbusError(f"the copy command has exited with {code} as its status", hint=_RETRY_HINT)
        self._check_copy_has_gtids_and_tables(self._wait_until_server_is_up(), donor, tables)

    def _check_copy_has_gtids_and_tables(
        self, facts: DatabaseServerFacts, donor: DatabaseServerFacts, tables: Mapping[QualifiedTableName, str]
    ) -> None:
        """Refuse a finished copy that lacks GTIDs or `tables` which the donor had before the copy began."""
        lacks = str(facts.missing_gtids(donor.executed))
        if missing := tables.keys() - read_user_table_engines(self._server).keys():
            with closing(self._options.account.create_server_connection(donor.address)) as other:
                # Ignore tables that were dropped at the donor during the copy.
                missing &= read_user_table_engines(other).keys()
            lacks = ", ".join(sorted(map(str, missing))) or lacks
        if lacks:
            raise KingbusError(f"the copy lacks {escape_and_truncate(lacks, 300)}", hint=_RETRY_HINT)

    # The following steps are shared by both ways of copying, CLONE and `--with`.

    def _check_target_may_be_erased(self, entry: DatabaseInstance, facts: DatabaseServerFacts) -> None:
        """Raise KingbusError if `kingbus instance seed` must not overwrite this server, for example because it is the
        source, has tables but `--erase` was not given, or could not become a replica. No data is changed.
        """
        options, server = self._options, self._server
        status = self._member.api.get_binlog_syncer_status(channel=options.channel)
        roles.check_server_is_not_source(status, facts)
        roles.check_not_in_replication_group(facts)
        clones = facts.dialect.has_clone_plugin and not self._command
        server.require_privileges(_REQUIRED_PRIVILEGES + (rights.CLONE_PRIVILEGES if clones else ()))
        if not (self._may_erase or _is_resuming_earlier_seed(entry, facts)) and (
            tables := read_user_table_engines(server)
        ):
            raise KingbusError(
                f"{self._address} has tables: {escape_and_truncate(', '.join(map(str, tables)), 200)}. Nothing was "
                "changed",
                hint="to delete all its data, add --erase. If it has the source's data, use `kingbus instance add`",
            )
        roles.check_new_replica_can_join(self._member, options.channel, options.account, server, facts)
        if not self._fetch_relay_addresses():
            raise KingbusError(
                "no member listens for replicas, so the copy would have no address to replicate from",
                hint="kingbus server start",
            )
        if facts.dialect.is_mariadb and not server.rows("SELECT @@GLOBAL.log_bin")[0][0]:
            hint = "restart it with log_bin and log_slave_updates"
            raise KingbusError(f"{self._address} has no binary log", hint=hint)
        if facts.backup_lock:
            hint = "wait until the backup has ended"
            raise KingbusError(f"{self._address} is locked by {facts.backup_lock}", hint=hint)
        # Do not check for a running CLONE or for replication channels when resuming an interrupted
        # `kingbus instance seed`, because that earlier command caused them.
        if entry.role != ROLE_SEEDING:
            if clone.is_clone_running(server):
                hint = "wait until it has ended"
                raise KingbusError(f"a clone runs at {self._address}", hint=hint)
            self._check_no_foreign_replication(facts)
        self._acquire_seed_lock(facts)

    def _check_no_foreign_replication(self, facts: DatabaseServerFacts) -> None:
        """Raise KingbusError if the server to overwrite is replicating from a server other than the relay or its
        sources, because the copy would remove that replication channel.

        With `--erase`, a server's only channel may be removed, since the operator is then repurposing the server.
        """
        if not facts.links or (self._may_erase and len(facts.links) == 1):
            return
        relay, dialect = PromotionRelayClient(self._member, self._options.failover_request).state(), facts.dialect
        for link in facts.links:
            if not (link.is_stopped or channel_connects_to(link, relay.own | relay.upstream)):
                stop = dialect.stop_replica_statement
                stop = dialect.statement_for_channel(stop, link.name) if dialect.supports_multiple_channels else stop
                raise KingbusError(
                    f"{self._address} replicates from {link.address}, and a seed would remove "
                    "that channel and its data",
                    hint=f"to give up that replication channel, first run at {self._address}: {stop}",
                ).with_outcome(NOTHING_CHANGED)

    def _check_donor_privileges(self, donor: AdminServerConnection, _: DatabaseServerFacts) -> None:
        """Require at the donor the privileges that the operator needs at the copy, which inherits its accounts."""
        donor.require_privileges(_REQUIRED_PRIVILEGES)

    def _fetch_relay_addresses(self) -> set[str]:
        nodes = self._member.api.get_binlog_server_nodes(channel=self._options.channel)["nodes"]
        return {str(Address(host=node["host"], port=node["port"])) for node in nodes}

    def _acquire_seed_lock(self, facts: DatabaseServerFacts) -> None:
        # Check that the address still leads to the same server, which can change behind a proxy.
        if look(self._server).uuid != facts.uuid:
            raise KingbusError(f"{self._address} leads to another server now than when this command began")
        if not self._server.acquire_named_lock(SEED_LOCK_NAME, seconds=2):
            raise KingbusError(
                f"another command is seeding {self._address}, that is, overwriting it with a copy of another server"
            )
        self._server.ask(f"SET SESSION wait_timeout = {int(clone.COPY_SECONDS_MAX)}")

    def _choose_donor(
        self,
        entry: DatabaseInstance,
        identity: str,
        check: Callable[[AdminServerConnection, DatabaseServerFacts], None],
    ) -> DatabaseServerFacts:
        """Choose the donor, and return its state. The copy of a suspect donor will be marked as suspect too."""
        options = self._options
        target = replace(entry, identity=identity, may_promote=self._may_promote_after_seeding(entry))
        donors = DonorChooser(self._member, options.channel, options.account, target, check, self._report)
        donor = donors.choose_donor(self._donor)
        if donor.suspect_reason:
            self._inherited = f"its donor {donor.facts.address} was suspect: {donor.suspect_reason}"
        return donor.facts

    def _may_promote_after_seeding(self, entry: DatabaseInstance) -> bool:
        """Tell whether the seeded server may be promoted. An earlier `--no-promote` stays in force."""
        return self._may_promote and (entry.may_promote or not entry.identity)

    def _prepare_target_for_copy(self, entry: DatabaseInstance, facts: DatabaseServerFacts) -> None:
        """Prepare the server to be overwritten by a copy. Record its role in the cluster as `seeding`, so that no
        failover uses it, let only administrators write to it, and delete its GTIDs.
        """
        # Check again that the server is not the source, because a promotion may have chosen it while the other checks
        # ran.
        status = self._member.api.get_binlog_syncer_status(channel=self._options.channel)
        roles.check_server_is_not_source(status, facts)
        relay = self._fetch_relay_addresses()
        # Take the TLS settings from the server's replication channel to the relay, unless an interrupted
        # `kingbus instance seed` may have left it with channels copied from another server.
        links = () if entry.role == ROLE_SEEDING else facts.links
        tls = next((link.tls for link in links if link.address in relay), None)
        roles.forget_replaced_server(self._member, self._options.channel, self._address, facts.uuid)
        self._member.api.put_instances(
            {
                "address": self._address,
                "identity": facts.uuid,
                "role": "seeding",
                "may_promote": self._may_promote_after_seeding(entry),
                "started": 0,
                "tls": dict(tls or entry.tls),
            },
            channel=self._options.channel,
        )
        self._server.close()  # Close this session, because making the server read-only may kill it.
        fence_and_detach_server(self._member, self._options, self._report, facts.uuid)
        self._acquire_seed_lock(facts)
        if not facts.dialect.is_mariadb:
            self._server.ask("SET GLOBAL super_read_only = OFF")
        # Roll back prepared XA transactions, whose locks would block the removal of tables.
        for xid in _list_prepared_xa_ids(self._server):
            self._server.ask(f"XA ROLLBACK {xid}")
        self._server.ask(facts.dialect.reset_binary_logs_statement, seconds=SERVER_START_SECONDS_MAX)
        if facts.dialect.is_mariadb:
            self._server.ask("SET GLOBAL gtid_slave_pos = ''")

    def _wait_until_server_is_up(self, *, ended: int = 0) -> DatabaseServerFacts:
        """Wait until the server being overwritten accepts connections and runs no CLONE, and return its state. If
        `ended` is nonzero, also wait until the server's start time differs from `ended`, which shows that it has
        restarted.
        """
        loop = PollingLoop(self._member, SERVER_START_SECONDS_MAX, self._report, pause=0.3, quiet=2.0)
        busy_until = 0.0

        def turn() -> str | None:
            nonlocal busy_until
            try:
                if clone.is_clone_running(self._server):
                    loop.grant(SERVER_START_SECONDS_MAX)
                    busy_until = time.monotonic() + POST_CLONE_SHUTDOWN_SECONDS
                if self._server.query_start_time() == ended:
                    return f"{self._address} has not restarted yet"
            except ServerConnectionLostError:
                return f"{self._address} is down; start it unless its supervisor does"
            return f"a clone runs at {self._address}" if time.monotonic() < busy_until else None

        try:
            loop.run(turn)
        except DeadlinePassedError as error:
            raise KingbusError(
                str(error), hint="once the server is up and its clone has ended, run the command again"
            ) from error
        return look(self._server)


def _is_resuming_earlier_seed(entry: DatabaseInstance, facts: DatabaseServerFacts) -> bool:
    return entry.role == ROLE_SEEDING and entry.identity == facts.uuid


def _list_prepared_xa_ids(server: AdminServerConnection) -> list[str]:
    """List the ids of the prepared XA transactions, formatted for use in SQL."""
    # Return no XA transactions if the server refuses XA RECOVER, because the MySQL user may lack XA_RECOVER_ADMIN.
    with suppress(ServerRefusedError):
        if server.get_sql_dialect().is_mariadb:
            return [str(row["data"]) for row in server.ask("XA RECOVER FORMAT = 'SQL'")]
        return [
            f"X'{data[2 : 2 + 2 * length]}', X'{data[2 + 2 * length :]}', {format_}"
            for format_, length, _, data in server.rows("XA RECOVER CONVERT XID")
        ]
    return []
