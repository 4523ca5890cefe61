"""Builds the SQL statements for promoting a replica to source, in the syntax of each MySQL or MariaDB version. None of
these statements is logged with a GTID.
"""

from collections.abc import Iterable, Mapping
from typing import Final, TypeAlias

from kingbus.base.api_types import ReplicaSourcesData
from kingbus.base.inputs.addresses import Address
from kingbus.failover.shared.observations import SettingsBeforeFence
from kingbus.mysql.servers import attachment
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted
from kingbus.mysql.servers.facts import READ_ONLY_VARIABLES, DatabaseServerFacts
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.semi_sync import DEFAULT_TRACE_LEVEL, SemiSyncState, build_uninstalled_semi_sync_state

PROMOTION_CHANNEL_NAME: Final = "kingbus_promotion"
"""The name of the temporary replication channel through which a replica catches up from the relay while it is being
promoted. Using a separate channel leaves its other channels unchanged.
"""

StatementsWithUndo: TypeAlias = dict[str, list[str]]
"""SQL statements in the order of execution, each mapped to the statements that revert it."""


# The following functions build the SQL that makes a server read-only or writable.


def fence(dialect: ReplicationSqlDialect) -> str:
    """Build the statement that makes the old source read-only, persistently if the server supports that."""
    if dialect.is_mariadb:
        return "SET GLOBAL read_only = ON"
    return f"SET {dialect.most_persistent_set_scope} super_read_only = ON"


def restore_read_only_settings_sql(server: DatabaseServerFacts, before: SettingsBeforeFence) -> list[str]:
    """Build the SQL that reverts making a server read-only after a called-off promotion, restoring both the running and
    the persisted settings from `before`.
    """
    statements = []
    # Restore the persisted value with SET PERSIST or RESET PERSIST, because SET PERSIST_ONLY would need a further
    # privilege.
    if server.persisted_guard == "ON" != before.persisted:
        is_off = before.persisted and "super_read_only" not in before.were_on
        statements.append("SET PERSIST super_read_only = OFF" if is_off else "RESET PERSIST super_read_only")
    statements += [f"SET GLOBAL {name} = OFF" for name in READ_ONLY_VARIABLES if name in server.guards - before.were_on]
    if "event_scheduler" in before.were_on and not server.runs_events:
        statements.append(set_event_scheduler_statement("ON"))
    return statements


def set_event_scheduler_statement(value: str) -> str:
    return f"SET GLOBAL event_scheduler = {value}"


def make_writable_statements(server: DatabaseServerFacts) -> list[str]:
    """Build the statements that make a server writable."""
    return [
        f"SET {'PERSIST' if name in server.persisted else 'GLOBAL'} {name} = OFF"
        for name in READ_ONLY_VARIABLES
        if name in server.guards | server.persisted
    ]


# The following functions build the SQL that installs, enables and disables semi-sync.


def install_semi_sync_statements(server: DatabaseServerFacts) -> list[str]:
    """Build the statements that install the semi-sync plugin, switched off. They lift only `super_read_only`."""
    install = build_uninstalled_semi_sync_state(server.dialect).install_plugin_statement
    return ["SET GLOBAL super_read_only = OFF", install] if is_super_read_only(server) else [install]


def is_super_read_only(server: DatabaseServerFacts) -> bool:
    return "super_read_only" in server.guards


def set_semi_sync_statement(semi_sync: SemiSyncState, value: str, scope: str = "GLOBAL") -> str:
    return f"SET {scope} {semi_sync.variable_name_for('enabled')} = {value}"


def persist_semi_sync_marker_sql(server: DatabaseServerFacts) -> list[str]:
    """If the server's configuration file enables semi-sync, return a SET PERSIST statement that records this fact in a
    harmless variable (the semi-sync trace level). Otherwise return no statement.

    Run the statement before kingbus switches semi-sync on, because afterwards the server no longer shows the
    configuration file's value.
    """
    if server.semi_sync is None or not server.configures_semi_sync:
        return []
    return [f"SET PERSIST {server.semi_sync.trace_level_variable_name} = {DEFAULT_TRACE_LEVEL}"]


def disable_semi_sync_statements(server: DatabaseServerFacts) -> list[str]:
    """Build the SQL that switches source-side semi-sync off, and removes its persisted settings.

    If the server's option file enables semi-sync, OFF is persisted to override that file.
    """
    if (own := server.semi_sync) is None:
        return []
    kept = {own.variable_name_for("enabled")} if server.configures_semi_sync else set()
    return [
        set_semi_sync_statement(own, "OFF", "PERSIST" if kept else "GLOBAL"),
        *(f"RESET PERSIST IF EXISTS {name}" for name in sorted(server.persisted_semi_sync - kept)),
    ]


def choose_new_source_semi_sync_settings(
    required: Mapping[str, str], own: SemiSyncState, *, is_pulled_from: bool
) -> dict[str, str]:
    """Return the semi-sync settings for a server that is about to become the source. They are the `required` settings,
    except that the number of acknowledgements to wait for is capped at the server's semi-sync replicas, counting the
    relay.
    """
    settings = {name: required[name] for name in own.settings if required.get(name)}
    settings.pop("enabled", None)
    if count := settings.get("wait_for_replica_count"):
        clients = max(1, own.clients + (not is_pulled_from))
        settings["wait_for_replica_count"] = str(min(int(count), clients))
    return settings


def enable_semi_sync_statements(server: DatabaseServerFacts, settings: Mapping[str, str]) -> list[str]:
    own, scope = server.semi_sync, server.dialect.most_persistent_set_scope
    assert own is not None, "the plugin is installed"
    # After a timeout the server would stay asynchronous until a replica has acknowledged its last commit, so switch
    # semi-sync off first.
    statements = [set_semi_sync_statement(own, "OFF")] if own.is_enabled and not own.is_waiting else []
    assignments = [
        f"{scope} {own.variable_name_for(name)} = {value if value.isdecimal() else quoted(value)}"
        for name, value in settings.items()
    ]
    assignments.append(f"{scope} {own.variable_name_for('enabled')} = ON")
    return [*persist_semi_sync_marker_sql(server), *statements, f"SET {', '.join(assignments)}"]


# The following functions build the SQL that starts, stops, creates and removes replication channels.


def start_channel_statement(dialect: ReplicationSqlDialect, name: str) -> str:
    return dialect.statement_for_channel(dialect.start, name)


def _disable_tx_read_only_statements(server: DatabaseServerFacts) -> StatementsWithUndo:
    """Switch `tx_read_only` off at a former MariaDB source, where it would stop the applier."""
    return {"SET GLOBAL tx_read_only = OFF": []} if "tx_read_only" in server.guards else {}


def start_replication_statements(server: DatabaseServerFacts, link: ReplicaStatus) -> list[str]:
    return [*_disable_tx_read_only_statements(server), start_channel_statement(server.dialect, link.name)]


def would_start_discard_relay_log(server: DatabaseServerFacts, link: ReplicaStatus) -> bool:
    """Return whether starting this channel would discard its relay log.

    MariaDB discards the relay log when a channel that uses GTIDs starts after both its threads stopped.
    """
    return server.dialect.is_mariadb and link.is_stopped and link.received is not None


def apply_relay_log_statements(server: DatabaseServerFacts, link: ReplicaStatus) -> StatementsWithUndo:
    """Build the statements that make a channel apply its relay log without receiving anything new."""
    dialect, statements = server.dialect, _disable_tx_read_only_statements(server)
    if would_start_discard_relay_log(server, link):
        file, position = link.applied_until
        place = f"TO MASTER_USE_GTID=no, RELAY_LOG_FILE={quoted(file)}, RELAY_LOG_POS={position}"
        statements[dialect.statement_for_channel("CHANGE MASTER", link.name, place)] = [
            dialect.statement_for_channel(dialect.stop_replica_statement, link.name),
            dialect.statement_for_channel("CHANGE MASTER", link.name, "TO MASTER_USE_GTID=slave_pos"),
        ]
    return statements | {dialect.statement_for_channel(dialect.start, link.name, "SQL_THREAD"): []}


def stop_replication_statements(dialect: ReplicationSqlDialect, links: Iterable[ReplicaStatus]) -> list[str]:
    return [dialect.statement_for_channel(dialect.stop_replica_statement, link.name) for link in links]


def stop_io_thread_statements(dialect: ReplicationSqlDialect, links: Iterable[ReplicaStatus]) -> list[str]:
    """Build the statements that stop the channels' I/O threads and leave their appliers running."""
    return [dialect.statement_for_channel(dialect.stop_replica_statement, link.name, "IO_THREAD") for link in links]


def can_add_channel_to_node(server: DatabaseServerFacts, node: Address) -> bool:
    """Return whether the server can add a replication channel to the kingbus node at `node`.
    MariaDB refuses a second channel to the same address, even if the first is stopped.
    """
    taken = {link.address for link in server.links if link.name != temporary_channel_name(server)}
    return not (server.dialect.is_mariadb and str(node) in taken)


def temporary_channel_name(server: DatabaseServerFacts) -> str:
    return "" if server.has_one_channel else PROMOTION_CHANNEL_NAME


def attach_to_relay_statements(
    server: DatabaseServerFacts,
    links: Iterable[ReplicaStatus],
    sources: ReplicaSourcesData,
    node: Address,
    *,
    user: str,
    password: str,
    tls: bool | Mapping[str, str],
) -> StatementsWithUndo:
    """Build the statements that make the server replicate from a node of the relay instead of through the channels in
    `links`.
    """
    dialect, name = server.dialect, temporary_channel_name(server)
    *_, attach, starts = attachment.attach_replica_statements(
        sources, node, dialect, user=user, password=password, channel=name or None, tls=tls, moves=False
    )
    if dialect.is_mariadb:
        # Use current_pos, because a former source has more transactions in its binary log than it has applied as a
        # replica.
        attach = attach.replace("MASTER_USE_GTID=slave_pos", "MASTER_USE_GTID=current_pos")
    statements = _disable_tx_read_only_statements(server)
    for link in links:
        if not link.is_stopped:
            undo = [] if link.name == name else [start_channel_statement(dialect, link.name)]
            statements[dialect.statement_for_channel(dialect.stop_replica_statement, link.name)] = undo
        if link.name == name:
            statements[dialect.statement_for_channel(dialect.reset_replica_statement, name)] = []
    statements[attach] = attachment.remove_channels_statements(dialect, [name])
    return statements | {starts: []}


def remove_source_list_statement(name: str, group: str) -> str:
    """Build the SQL that removes the relay's nodes from the source list of MySQL's asynchronous connection failover for
    the channel `name`. MySQL keeps that list even after the channel is removed.
    """
    return f"SELECT asynchronous_connection_failover_delete_managed({quoted(name)}, {quoted(group)})"
