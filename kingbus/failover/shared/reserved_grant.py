"""Grants the relay the reserved connection at one server that is the source, or may become it.

The GRANT is not logged, because it would stop a replica that lacks the account. So each server gets its own. A failure
never fails the calling command: the operator gets the statements in a note.
"""

from collections.abc import Callable, Sequence
from functools import partial

from kingbus.base.api_types import SyncerStatusData
from kingbus.base.errors import KingbusError
from kingbus.base.problems import ProblemCode
from kingbus.failover.shared import events, relay_accounts, statements
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.unlogged import may_grant, run_unlogged
from kingbus.mysql.servers import reserved_connection
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.privileges import Grants
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.semi_sync import ENABLE_SEMI_SYNC_COMMAND
from kingbus.mysql.servers.server import AdminServerConnection


class GrantNote(str):
    """A note that asks the operator to run `statements`."""

    __slots__ = ("statements",)
    statements: str


def grant_reserved_connection(
    member: ClusterConnection, channel: str, server: AdminServerConnection, report: Callable[[str], None]
) -> list[str]:
    """Grant the privilege if the relay uses semi-sync, and return notes on what is left to do."""
    try:
        status = member.api.get_binlog_syncer_status(channel=channel)
        if not status["semi_sync"]:
            return []
        named = relay_accounts.read_grants_by_user_name(server, status["mysql_user"])
        has_it = partial(reserved_connection.may_use_reserved_connection, dialect=server.get_sql_dialect())
        if named and all(map(has_it, named)):
            return []
        used = relay_accounts.keep_used_accounts(member, channel, server.address, named)
        if not used:
            own = relay_accounts.fetch_leader_account(member, channel, server.address)
            if not (own and may_grant(server)):
                why = f"this login sees no account of the user {status['mysql_user']} there"
                return [describe_unchecked_server(server.address, why)]
            used = [Grants(account=own)]
        return [note for each in used if not has_it(each) and (note := _grant_or_advise(server, each.account, report))]
    except KingbusError as error:
        return [describe_unchecked_server(server.address, str(error))]


def describe_unchecked_server(address: str, why: str) -> str:
    return (
        f"it is unknown whether the relay may use the reserved connection of {address}: {why}. "
        f"Once that is mended, run: {ENABLE_SEMI_SYNC_COMMAND}"
    )


def _grant_or_advise(server: AdminServerConnection, account: str, report: Callable[[str], None]) -> str:
    """Grant the privilege to `account` and return "", or else return a note for the operator."""
    facts = look(server)
    name = reserved_connection.reserved_connection_privilege(facts.dialect)
    is_sealed = statements.is_super_read_only(facts)
    if not may_grant(server):
        why = "this login may not grant it"
    elif is_sealed and facts.runs_events and events.list_enabled_events(server):
        why = "enabled events could write without super_read_only, so disable them first"
    else:
        try:
            run_unlogged(server, [reserved_connection.build_grant(account, facts.dialect)])
        except ServerRefusedError as error:
            why = str(error)
        else:
            report(
                f"granted {name} to {account} at {server.address}, so that the relay can log in "
                "even when that server has reached max_connections"
            )
            return ""
    steps = reserved_connection.build_reserved_connection_grants(account, facts.dialect, is_super_read_only=is_sealed)
    note = GrantNote(
        f"the relay's account lacks {name}, so waiting commits could lock it out ({why}). To do: "
        f"run at {server.address}, as an administrator: `{'; '.join(steps)}`"
    )
    note.statements = "; ".join(steps)
    return note


def list_further_warnings(status: SyncerStatusData, notes: Sequence[str]) -> list[str]:
    """Return the relay's warnings of a lockout as notes, except where one of `notes` has the same statements."""
    advised = [each.statements for each in notes if isinstance(each, GrantNote)]
    return [
        f"{each['text']}. To do: {each['action']}"
        for each in status["problems"]
        if each["code"] == ProblemCode.LOCKOUT_RISK and each.get("statements") not in advised
    ]
