"""Looks up a database server in the cluster's list of known servers, and refuses servers that must not become replicas.

Also finds out which servers and readers the relay has, and with which users they log in. A generated user is named
after a `server_id`. The cluster's record has that number only for MariaDB. For MySQL, the leader remembers it from a
guard's report.
"""

from contextlib import closing, suppress
from dataclasses import replace
from http import HTTPStatus

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import ClusterStatusData, InstanceData, SyncerStatusData
from kingbus.base.errors import KingbusError
from kingbus.base.texts import format_promotion_command, quote_shell_word
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.relay import get_source_address, is_relay_source
from kingbus.failover.shared.relay_users import Holder, find_generated_users, is_borrowed, parse_server_id
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.semi_sync import BEFORE_MOVING_REPLICA_ADVICE
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.relay.state.instances import ROLE_SOURCE, DatabaseInstance
from kingbus.relay.state.promotion import OPEN


def fetch_recorded_servers(member: ClusterConnection, channel: str) -> list[DatabaseInstance]:
    return [DatabaseInstance.from_api_row(each) for each in member.api.get_instances(channel=channel, compare=False)]


def fetch_instance_by_address(member: ClusterConnection, channel: str, address: str) -> DatabaseInstance:
    """Return the cluster's record of the database server at `address`, or a blank record if the address is unknown."""
    found = (each for each in fetch_recorded_servers(member, channel) if each.address == address)
    return next(found, DatabaseInstance(address=address))


def forget_replaced_server(member: ClusterConnection, channel: str, address: str, identity: str) -> None:
    """Stop waiting for the replica that is recorded at `address`, if a server of another identity takes its place.

    The status would call that replica away, and advise to start it. It is tracked again if it ever connects.
    """
    records = fetch_recorded_servers(member, channel)
    elsewhere = {each.identity for each in records if each.address != address}
    for former in {each.identity for each in records} - elsewhere - {"", identity}:
        # The cluster refuses if it has never seen the replica, or if that is still attached.
        with suppress(AdminApiError):
            member.api.delete_replicas({"uuid": former}, channel=channel)


def check_server_is_not_source(status: SyncerStatusData, facts: DatabaseServerFacts) -> None:
    """Raise KingbusError if the server is the source, under any address, or is currently being promoted."""
    last, address = status.get("promotion"), facts.address
    if last is not None and last["state"] in OPEN and address == last["candidate"]:
        raise KingbusError(f"{address} is being promoted", hint="kingbus source status")
    if is_relay_source(status, facts):
        raise KingbusError(
            f"{address} is the source",
            hint=f"to make this server a replica, first make another server the source: {format_promotion_command()}",
        )


def check_not_in_replication_group(facts: DatabaseServerFacts) -> None:
    if facts.is_in_group:
        raise KingbusError(
            f"{facts.address} belongs to a group of servers that replicate among themselves, so "
            "it cannot become a replica of the relay"
        )


def check_new_replica_can_join(
    member: ClusterConnection,
    channel: str,
    account: OperatorAccount,
    server: AdminServerConnection,
    facts: DatabaseServerFacts,
) -> None:
    """Refuse a server that cannot be a replica, such as one without GTIDs or with a server_id or UUID that is taken."""
    address, status = facts.address, member.api.get_binlog_syncer_status(channel=channel)
    for name in {each["name"] for each in member.api.get_channels() if each["source"]} - {channel}:
        if is_relay_source(member.api.get_binlog_syncer_status(channel=name), facts):
            raise KingbusError(
                f"{address} is the source of another channel of this relay, or has the same "
                "server UUID or server_id as that source"
            )
    if not facts.dialect.is_mariadb and server.rows("SELECT @@GLOBAL.gtid_mode")[0][0] != "ON":
        hint = "restart it with gtid_mode=ON and enforce_gtid_consistency=ON"
        raise KingbusError(f"{address} has no GTIDs", hint=hint)
    # Require a unique server_id, because a replica silently skips events that carry its own server_id.
    ids = {status["syncer_id"]: "the relay"}
    for entry in fetch_recorded_servers(member, channel):
        if entry.address == address:
            continue
        if entry.identity == facts.uuid:
            raise KingbusError(
                f"{address} has the identity of {entry.address}, a server that the cluster has "
                f"already recorded: {facts.uuid}",
                hint="give a copy its own server_id and delete its auto.cnf. If the server has "
                f"moved: kingbus instance remove {quote_shell_word(entry.address)}",
            )
        with suppress(ServerError), closing(account.create_server_connection(entry.address, seconds=3.0)) as known:
            ids[int(known.rows("SELECT @@GLOBAL.server_id")[0][0])] = entry.address
            links = known.replica_status() if entry.role == ROLE_SOURCE else []
            if any(channel_connects_to(link, frozenset((address, facts.uuid))) for link in links):
                raise KingbusError(f"the source {entry.address} replicates from {address}")
    if facts.server_id in ids:
        raise KingbusError(
            f"{address} has the server_id of {ids[facts.server_id]}: {facts.server_id}",
            hint="restart the server with a unique server_id",
        )
    _check_not_needed_for_semi_sync(status, server, account)
    # Check now that the cluster can store a record of this server. Otherwise the leader would reject the record only at
    # the end, after the server has been reconfigured.
    if not status.get("keeps_instances"):
        raise KingbusError(
            f"{address} cannot be recorded as a replica: the relay has not replicated from a source yet",
            hint="kingbus source status",
        )


def _check_not_needed_for_semi_sync(
    status: SyncerStatusData, server: AdminServerConnection, account: OperatorAccount
) -> None:
    """Refuse to move a semi-sync replica without whose acknowledgements the source's commits would wait."""
    own = server.show_global_values("STATUS LIKE 'Rpl_semi_sync_%_status'")
    if all(own.get(f"rpl_semi_sync_{word}_status") != "ON" for word in ("replica", "slave")):
        return
    with (
        suppress(ServerError),
        closing(account.create_server_connection(get_source_address(status), seconds=3.0)) as source,
    ):
        source_id, semi_sync = source.rows("SELECT @@GLOBAL.server_id")[0][0], source.semi_sync()
        is_direct = any(link.source_id == source_id for link in server.replica_status())
        if is_direct and semi_sync and semi_sync.is_enabled and semi_sync.clients == semi_sync.required_ack_count:
            raise KingbusError(
                f"commits at the source wait for {server.address} as a semi-sync replica, so "
                "moving it to the relay would block them",
                hint=BEFORE_MOVING_REPLICA_ADVICE,
            )


def find_server_id(row: InstanceData) -> int:
    """Return a recorded server's `server_id`, or 0 if it is unknown."""
    number = row["identity"].rpartition("-")[2]
    is_mariadb = number.isdecimal() and derive_server_identity("", int(number)) == row["identity"]
    return int(number) if is_mariadb else row.get("server_id") or 0


def list_readers(status: ClusterStatusData) -> frozenset[str]:
    """List the identities of the default channel's replicas and connectors, attached or away."""
    attached = (derive_server_identity(e["uuid"], e["server_id"]) for e in status["replicas"] if not e["channel"])
    return frozenset((*attached, *(each["uuid"] for each in status["away"] if not each["channel"])))


def has_borrowed_login(
    member: ClusterConnection, operator: OperatorAccount, channel: str, address: str, *, server_id: int, user: str
) -> bool:
    """Tell whether the server at `address` logs in with a recorded server's user, as a copy of its disk does."""
    if parse_server_id(user, channel) in {0, server_id}:
        return False
    try:
        generated = find_generated_users(member.api.get_users(channel=channel), channel)
    except AdminApiError as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        return False  # This account could not create a user either.
    return is_borrowed(user, server_id, ask_others(member, operator, channel, address), generated)


def ask_others(member: ClusterConnection, operator: OperatorAccount, channel: str, address: str) -> list[Holder]:
    """Read the `server_id` and the logins of each recorded server but the one at `address`."""
    found, promotion = [], member.api.get_binlog_syncer_status(channel=channel).get("promotion")
    for row in member.api.get_instances(compare=False, channel=channel):
        if row["address"] == address:
            continue
        other = Holder(
            address=row["address"],
            identity=row["identity"],
            server_id=find_server_id(row),
            is_promoted=bool(promotion) and row["role"] == ROLE_SOURCE,
        )
        connection = operator.create_server_connection(other.address, login_seconds=3.0)
        with suppress(ServerError), closing(connection) as server:
            number = int(server.rows("SELECT @@GLOBAL.server_id")[0][0])
            other = replace(other, server_id=number, users=frozenset(link.user for link in server.replica_status()))
        found.append(other)
    return found
