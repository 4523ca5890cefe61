"""Finds out which servers and readers the relay has, and with which users they log in.

A generated user is named after a `server_id`. The cluster's record has that number only for MariaDB. For
MySQL, the leader remembers it from a guard's report.
"""

from contextlib import closing, suppress
from dataclasses import replace
from http import HTTPStatus

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import ClusterStatusData, InstanceData
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.relay_users import Holder, find_generated_users, is_borrowed, parse_server_id
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.relay.state.instances import ROLE_SOURCE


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
