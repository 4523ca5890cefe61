"""Takes a database server out of the site, alive or dead. Its data stays.

The cluster's record of the server goes last, because a repetition finds everything else through it.

Its generated user at the relay is dropped. A copy that shares that user can first get its own.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, closing, suppress
from http import HTTPStatus
from typing import Final

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.base.api_types import InstanceData
from kingbus.base.errors import KingbusError
from kingbus.base.texts import add_channel_option_to_commands, format_instance_add_command, quote_shell_word
from kingbus.failover.channel.change import STOP_REPLICA_SECONDS_MAX, change_channel
from kingbus.failover.channel.locks import exclusive
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.shared import roles, statements
from kingbus.failover.shared.loop import DeadlinePassedError, PollingLoop
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.next_source import FailoverRequest
from kingbus.failover.shared.relay import PromotionRelayClient, drop_user, relay_state
from kingbus.failover.shared.relay_users import (
    REPLICA_USER_PREFIX,
    Holder,
    advise_drop,
    find_generated_users,
    judge_departure,
    parse_server_id,
)
from kingbus.failover.shared.roles import ask_others, find_server_id, list_readers
from kingbus.failover.shared.unlogged import drop_users
from kingbus.mysql.servers import attachment
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.relay.state.instances import ROLE_REPLICA, ROLE_SOURCE, DatabaseInstance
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


def drop_user_if_down(api: AdminClient, channel: str, row: InstanceData, recorded: Sequence[InstanceData]) -> list[str]:
    """Drop the users of the server `row`, unless somebody may still replicate with one. Return notes."""
    with suppress(KingbusError):  # Only an administrator may see and drop users.
        server_id, address = find_server_id(row), row["address"]
        generated = find_generated_users(api.get_users(channel=channel), channel)
        others = [each for each in recorded if each is not row]
        unclaimed = {name: number for name, number in generated.items() if number not in map(find_server_id, others)}
        if unclaimed and not server_id:
            return [
                "if it has a user at the relay, that stays; `kingbus user list` shows it, named after its server_id"
            ]
        names = [name for name, number in unclaimed.items() if number == server_id]
        if not names:
            return []
        # A replica that is not recorded, or has no user of its own, may be a copy of this server with the same login.
        replicas = [each for each in api.get_cluster_status()["replicas"] if each["channel"] == channel]
        attached = {derive_server_identity(each["uuid"], each["server_id"]) for each in replicas}
        may_share = not attached <= {each["identity"] for each in others} or any(
            each["role"] == ROLE_REPLICA and each["identity"] and find_server_id(each) not in generated.values()
            for each in others
        )
        if may_share or not _is_down(api, channel, row):
            return [f"its user at the relay stays; once that is unused: {advise_drop(name)}" for name in names]
        for name in names:
            drop_user(api, name, channel)
        command = add_channel_option_to_commands(format_instance_add_command(address), channel)
        return [f"dropped its user {', '.join(names)} at the relay; if the server returns: {command}"]
    return []


def _is_down(api: AdminClient, channel: str, row: InstanceData) -> bool:
    if row.get("is_replicating") is not None:
        return False  # A guard sees the server.
    found = api.get_binlog_syncer_candidates(to=row["address"], accept_loss=True, channel=channel)
    return any(each["verdict"] == "unreachable" for each in found)


def drop_generated_users(
    member: ClusterConnection,
    operator: OperatorAccount,
    server: Holder,
    report: Callable[[str], None],
    *,
    leaving: Collection[str],
) -> list[str]:
    """Drop the users of `server` unless one that stays has them, and return notes. `leaving` has those that go too."""
    others = ask_others(member, operator, "", server.address)
    found = judge_departure(
        [server, *(each for each in others if each.address in leaving and each.users is None)],
        [each for each in others if each.address not in leaving or each.users is not None],
        find_generated_users(member.api.get_users(), ""),
        list_readers(member.api.get_cluster_status()),
    )
    for name in found.dropped:
        drop_user(member.api, name)
        report(f"dropped the relay's user {name}")
    return list(found.notes)


def give_own_login(member: ClusterConnection, operator: OperatorAccount, address: str) -> str:
    """Give a server's channels with a borrowed login its own user, and return the name. They change in nothing else."""
    relay = PromotionRelayClient(member, FailoverRequest(candidate_address=address, channel=""))
    server = operator.create_server_connection(address)
    with exclusive(server):
        facts, names = look(server), relay.state().own
        user, password = relay.create_user(REPLICA_USER_PREFIX, facts.server_id, otherwise="")
        for link in facts.links:
            if channel_connects_to(link, names) and parse_server_id(link.user, ""):
                change_channel(server, link, {"USER": quoted(user), "PASSWORD": quoted(password)})
    return user
