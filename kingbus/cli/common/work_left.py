"""Prints the "Left to do" list of manual follow-up steps after commands such as `kingbus member add`, and words the
steps that several commands share.

Most of these name the replicas of a member that is about to be removed, and say how each gets to another node.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import add_channel_option_to_commands, escape_and_truncate, format_instance_add_command
from kingbus.cli.common.output import print_stderr
from kingbus.mysql.servers.identity import derive_server_identity

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient


START_LISTENER_COMMAND: Final = "`kingbus server start --admin ITS_ADMIN_URL --addr HOST:PORT --user USER`"

_REPLY_SECONDS_MAX: Final = 5.0


def print_remaining_steps(steps: Iterable[str]) -> None:
    """Print the manual steps that the operator must still perform after a command, as a numbered list. The list goes to
    stderr, because stdout may carry a table or JSON.
    """
    for number, step in enumerate(steps, start=1):
        if number == 1:
            print_stderr("Left to do:")
        print_stderr(f"  {number}. {step}")


def list_steps_for_replicas(
    api: AdminClient, member: str, *, moved: Collection[str] = (), leaving: Collection[str] = ()
) -> list[str]:
    """List what is left to do for the replicas of the member with this name or id. Call it before the removal.

    Afterwards the node that was asked may be gone. Errors are left for the removal to report. The caller itself
    moves the default channel's replicas whose identities are in `moved`. No replica is sent to a member in `leaving`.
    """
    steps: list[str] = []
    with suppress(KingbusError):
        status = api.get_cluster_status(seconds=_REPLY_SECONDS_MAX)
        name = next((each["name"] for each in status["members"] if member == each["Id"]), member)
        hosts: dict[str, dict[str, str]] = {}
        for each in status["replicas"]:
            if each["node"] == name:
                identity = derive_server_identity(each["uuid"], each["server_id"])
                host = f"{each['host']}:{each['port']}" if each["port"] else each["host"]
                hosts.setdefault(each["channel"], {})[identity] = host
        # Nobody knows which node these will dial.
        for away in status["away"]:
            hosts.setdefault(away["channel"], {})[away["uuid"]] = away["host"]
        for channel, replicas in hosts.items():
            if left := {key: host for key, host in replicas.items() if channel or key not in moved}:
                steps += _list_steps_in_channel(api, name, channel, left, {name, *leaving})
    return steps


def _list_steps_in_channel(
    api: AdminClient, name: str, channel: str, hosts: dict[str, str], leaving: Collection[str]
) -> Iterator[str]:
    from kingbus.mysql.servers import attachment
    from kingbus.mysql.servers.dialect import ReplicationSqlDialect

    sources = api.get_binlog_server_nodes(channel=channel, seconds=_REPLY_SECONDS_MAX)
    source = api.get_binlog_syncer_status(channel=channel, seconds=_REPLY_SECONDS_MAX)
    recorded = {row["identity"]: row for row in source["instances"]}
    others = [each for each in attachment.rank_nodes_as_replica_source(sources) if each["name"] not in leaving]
    if not others:
        yield f"no other member listens for replicas; start a listener: {START_LISTENER_COMMAND}"
    for identity, host in hosts.items():
        if (row := recorded.get(identity)) is not None:
            if row["role"] == "replica":
                command = format_instance_add_command(row["address"]) + ("" if row["may_promote"] else " --no-promote")
                step = f"if the replica {row['address']} knows only {name}, move it: `{command}`"
                if row.get("is_replicating") is not None:
                    step = f"the guards keep {row['address']} attached; if the status shows it as away: `{command}`"
                yield add_channel_option_to_commands(step, channel)
            continue
        step = f"if the replica {escape_and_truncate(f'{host} ({identity})', 200)} knows only {name}, "
        if not others or sources["by_position"]:
            yield step + "point it at another member, at the position that it has executed"
            continue
        dialect = ReplicationSqlDialect.from_version_string(sources["version"])
        node = Address(host=others[0]["host"], port=others[0]["port"])
        sql = "; ".join(attachment.change_node_statements(dialect, "", node))
        yield step + f"and replicates by GTID on its default channel, run there: `{sql}`"
