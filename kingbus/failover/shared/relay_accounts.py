"""Finds the accounts as which the relay logs in at a database server, and grants them the reserved connection.

A user name may have several accounts, and each server may have other ones. The leader can ask the server for its own
account. Those of the other members follow from the members' addresses.

The reserved connection is granted at a server that is the source, or may become it. The GRANT is not logged, because it
would stop a replica that lacks the account. So each server gets its own. A failure never fails the calling command: the
operator gets the statements in a note.
"""

import ipaddress
import re
import socket
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import partial
from typing import Final
from urllib.parse import urlsplit

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import SyncerStatusData
from kingbus.base.errors import KingbusError
from kingbus.base.problems import ProblemCode
from kingbus.failover.shared import events, statements
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.next_source import API_REQUEST_SECONDS_MAX
from kingbus.failover.shared.unlogged import may_grant, run_unlogged
from kingbus.mysql.servers import reserved_connection
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.privileges import Grants
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.semi_sync import ENABLE_SEMI_SYNC_COMMAND
from kingbus.mysql.servers.server import AdminServerConnection

_GLOBAL_PRIVILEGES_QUERY: Final = "SELECT grantee, privilege_type FROM information_schema.user_privileges"


def read_grants_by_user_name(server: AdminServerConnection, user: str) -> list[Grants]:
    """Read the global privileges of all accounts with this user name.

    A login sees the privileges of other accounts only if it may read the schema `mysql`.
    """
    lines: dict[str, list[str]] = {}
    for grantee, privilege in server.rows(_GLOBAL_PRIVILEGES_QUERY):
        account = grantee[1:-1].replace("'@'", "@")
        if account.rpartition("@")[0] == user:
            lines.setdefault(account, []).append(f"GRANT {privilege} ON *.* TO {account}")
    return [Grants(lines=own, account=account) for account, own in lines.items()]


def fetch_leader_account(member: ClusterConnection, channel: str, address: str) -> str:
    """Let the leader log in at `address`, and return its CURRENT_USER(), or "" if unknown."""
    with suppress(AdminApiError):
        for row in member.api.get_binlog_syncer_candidates(
            to=address, accept_loss=True, channel=channel, seconds=API_REQUEST_SECONDS_MAX
        ):
            return row.get("relay_account") or ""
    return ""


def keep_used_accounts(
    member: ClusterConnection, channel: str, address: str, named: Collection[Grants]
) -> list[Grants]:
    """Keep those of the `named` accounts as which a member logs in. Raises AdminApiError."""
    if len(named) <= 1:
        return list(named)
    own, members = fetch_leader_account(member, channel, address), member.api.get_cluster()
    hosts = [(urlsplit(url).hostname or "", each["isLeader"]) for each in members for url in each["peerURLs"][:1]]
    known = {host for host, is_leader in hosts if is_leader and own}
    others = {host for host, _ in hosts} - known
    used = {own, *match_accounts([each.account for each in named], map(_list_names, others))}
    return [each for each in named if each.account in used]


def match_accounts(accounts: Collection[str], machines: Iterable[Collection[str]]) -> set[str]:
    """Return the most specific accounts for each machine, which is given by its names.

    A machine that matches no account reaches the server from another address, so it may use any.
    """
    used: set[str] = set()
    for names in machines:
        ranks = {
            account: max(_rank_match(account.rpartition("@")[2].lower(), name) for name in names)
            for account in accounts
        }
        best = max(ranks.values())
        used |= {account for account, rank in ranks.items() if rank == best}
    return used


def is_admitted(host: str, patterns: Collection[str]) -> bool:
    """Tell whether a machine matches the host of any account. This asks the resolver."""
    return any(_rank_match(each.lower(), name)[1] >= 0 for name in _list_names(host) for each in patterns)


def _rank_match(pattern: str, name: str) -> tuple[bool, int]:
    """Rank an account's host for `name`: exact hosts first, then the longest fixed beginning."""
    with suppress(ValueError):
        if ipaddress.ip_address(name) in ipaddress.ip_network(pattern):
            return True, 0
    if pattern == name:
        return True, 0
    matches = fnmatchcase(name, pattern.replace("%", "*").replace("_", "?") or "*")
    return False, len(re.split("[%_]", pattern)[0]) if matches else -1


def _list_names(host: str) -> set[str]:
    """List the IP addresses and host names by which a server may know this host."""
    names = {host}
    with suppress(OSError, UnicodeError):
        names |= {str(each[4][0]) for each in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)}
        names.add(socket.gethostbyaddr(host)[0].lower())
    return names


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
        named = read_grants_by_user_name(server, status["mysql_user"])
        has_it = partial(reserved_connection.may_use_reserved_connection, dialect=server.get_sql_dialect())
        if named and all(map(has_it, named)):
            return []
        used = keep_used_accounts(member, channel, server.address, named)
        if not used:
            own = fetch_leader_account(member, channel, server.address)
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
