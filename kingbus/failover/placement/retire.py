"""Takes a database server out of the site, alive or dead. Its data stays.

The cluster's record of the server goes last, because a repetition finds everything else through it.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, closing
from http import HTTPStatus
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.base.errors import KingbusError
from kingbus.base.texts import format_instance_add_command, quote_shell_word
from kingbus.failover.channel.change import STOP_REPLICA_SECONDS_MAX
from kingbus.failover.channel.locks import exclusive
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.placement.generated_user import drop_generated_users
from kingbus.failover.shared import roles, statements
from kingbus.failover.shared.login_survey import find_server_id
from kingbus.failover.shared.loop import DeadlinePassedError, PollingLoop
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.relay import relay_state
from kingbus.failover.shared.relay_users import Holder
from kingbus.failover.shared.unlogged import drop_users
from kingbus.mysql.servers import attachment
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.relay.state.instances import ROLE_SOURCE, DatabaseInstance
from kingbus.relay.state.promotion import OPEN

LOGIN_SECONDS_MAX: Final = 5.0
DISCONNECT_SECONDS_MAX: Final = 30.0


def retire_server(
    member: ClusterConnection,
    operator: OperatorAccount,
    address: str,
    report: Callable[[str], None],
    *,
    accounts: Sequence[str],
    leaving: Collection[str] = (),
) -> list[str]:
    """Detach a server, drop the `accounts` there, and make the cluster forget it. Return notes.

    `leaving` has the servers that are retired with it.
    Raises KingbusError, before any change if the server is the source.
    """
    notes: list[str] = []
    server = operator.create_server_connection(address, login_seconds=LOGIN_SECONDS_MAX)
    with closing(server), ExitStack() as locks:
        facts = None
        try:
            server.get_sql_dialect()
        except ServerError as error:
            dropping = f", and drop the accounts {', '.join(accounts)} there" if accounts else ""
            notes.append(f"{address} itself was not changed ({error}). If it returns, keep applications away{dropping}")
        else:
            locks.enter_context(exclusive(server))
            facts = look(server)
        entry = _check_and_fetch_record(member, operator, address, facts)
        if facts is not None and (facts.backup_lock or facts.is_applier_blocked):
            why = f"{address} is not removed while a backup or another session holds a lock there"
            raise KingbusError(why, hint="repeat the command afterwards")
        rows = (row for row in member.api.get_instances(compare=False) if row["address"] == address)
        identity, server_id = entry.identity, next(map(find_server_id, rows), 0)
        if identity:
            # A new role also keeps the guards from attaching a former source again.
            member.api.put_instances({"address": address, "role": "replica", "may_promote": False})
        if entry.may_promote:
            report(f"{address} is no candidate any more; to keep it after all: {format_instance_add_command(address)}")
        if facts is not None:
            if _detach(member, server, facts, entry, report) and identity in {"", facts.uuid}:
                identity, server_id = facts.uuid, facts.server_id
            _drop_accounts(server, accounts, report)
    if identity:
        holder = Holder(address=address, identity=identity, server_id=server_id)
        notes += drop_generated_users(member, operator, holder, report, leaving=leaving)
        notes += _forget_replica(member, address, identity, report)
    member.api.delete_binlog_syncer_candidates({"mysql_addr": address})
    report(f"removed {address} from the cluster's list of database servers")
    return notes


def _check_and_fetch_record(
    member: ClusterConnection, operator: OperatorAccount, address: str, facts: DatabaseServerFacts | None
) -> DatabaseInstance:
    promotion = member.api.get_binlog_syncer_status().get("promotion")
    if promotion and promotion["state"] in OPEN:
        why = f"{address} is not removed while {promotion['candidate']} is being promoted"
        raise KingbusError(why, hint="kingbus source status")
    recorded = roles.fetch_recorded_servers(member, "")
    same = [each for each in recorded if each.address == address or (facts and each.identity == facts.uuid)]
    if any(each.role == ROLE_SOURCE for each in same):
        successor = next((each.address for each in recorded if each.may_promote and each not in same), "HOST:PORT")
        switchover = operator.command("failover", "--to", successor)
        raise KingbusError(f"{address} is the source, and cannot be removed", hint=f"switch over first: {switchover}")
    for other in (each for each in same if each.address != address):
        raise KingbusError(f"{address} has the identity of {other.address}, which stays", hint="kingbus instance list")
    return same[0] if same else DatabaseInstance(address=address)


def _detach(
    member: ClusterConnection,
    server: AdminServerConnection,
    facts: DatabaseServerFacts,
    entry: DatabaseInstance,
    report: Callable[[str], None],
) -> bool:
    """Make the server read-only and remove its channels to the relay. Return False for an unrelated server."""
    sources, dialect = member.api.get_binlog_server_nodes(), facts.dialect
    relay = relay_state(member.api.get_binlog_syncer_status(), sources["nodes"], to="").own
    names = [link.name for link in facts.links if channel_connects_to(link, relay)]
    if not names and entry.identity != facts.uuid:
        return False
    server.execute_statements(["SET SESSION lock_wait_timeout = 5", statements.fence(dialect)])
    for name in names:
        stop, reset = attachment.remove_channels_statements(dialect, [name])
        server.ask(stop, seconds=STOP_REPLICA_SECONDS_MAX)
        if dialect.supports_connection_failover:
            server.execute_ignoring_errors(statements.remove_source_list_statement(name, sources["group_name"]))
        server.ask(reset, seconds=STOP_REPLICA_SECONDS_MAX)
        report(f"detached {server.address} from the relay; it keeps its data, and is read-only")
    return True


def _drop_accounts(server: AdminServerConnection, users: Sequence[str], report: Callable[[str], None]) -> None:
    if accounts := drop_users(server, *users):
        report(f"dropped {', '.join(accounts)} at {server.address}")
    # The open sessions of a dropped account keep their privileges.
    for session, user in server.rows("SELECT id, user FROM information_schema.processlist WHERE id <> CONNECTION_ID()"):
        if user in users:
            server.execute_ignoring_errors(f"KILL {int(session)}")


def _forget_replica(member: ClusterConnection, address: str, identity: str, report: Callable[[str], None]) -> list[str]:
    """Stop keeping binlog files for the server, which counts as attached for a few seconds. Return notes."""

    def turn() -> str | None:
        try:
            member.api.delete_replicas({"uuid": identity})
        except AdminApiError as error:
            if error.status == HTTPStatus.CONFLICT:
                return f"the relay still counts {address} as attached"
            if error.status != HTTPStatus.NOT_FOUND:
                raise
        return None

    try:
        PollingLoop(member, DISCONNECT_SECONDS_MAX, report, pause=2.0, quiet=10.0).run(turn)
    except DeadlinePassedError as error:
        return [f"{error}. Once it is gone, run: kingbus replica forget {quote_shell_word(identity)}"]
    return []
