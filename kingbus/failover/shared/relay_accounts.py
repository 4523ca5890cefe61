"""Finds the accounts as which the relay logs in at a database server.

A user name may have several accounts, and each server may have other ones. The leader can ask the server for its own
account. Those of the other members follow from the members' addresses.
"""

import ipaddress
import re
import socket
from collections.abc import Collection, Iterable
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Final
from urllib.parse import urlsplit

from kingbus.admin.api.client import AdminApiError
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.next_source import API_REQUEST_SECONDS_MAX
from kingbus.mysql.servers.privileges import Grants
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
