"""Drops the relay's generated user of a server that is being removed, and gives a copy its own."""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from http import HTTPStatus

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.base.api_types import InstanceData
from kingbus.base.errors import KingbusError
from kingbus.base.texts import add_channel_option_to_commands, format_instance_add_command
from kingbus.failover.channel.change import change_channel
from kingbus.failover.channel.locks import exclusive
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.shared.login_survey import ask_others, find_server_id, list_readers
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.next_source import FailoverRequest
from kingbus.failover.shared.relay import PromotionRelayClient
from kingbus.failover.shared.relay_users import (
    REPLICA_USER_PREFIX,
    Holder,
    advise_drop,
    find_generated_users,
    judge_departure,
    parse_server_id,
)
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.relay.state.instances import ROLE_REPLICA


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


def drop_user(api: AdminClient, name: str, channel: str = "") -> None:
    """Drop a user unless it is gone already. That also ends its dumps."""
    try:
        api.delete_users({"name": name}, channel=channel)
    except AdminApiError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise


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
