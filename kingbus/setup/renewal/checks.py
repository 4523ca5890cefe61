"""Finds the reasons for which a site cannot get its new secrets now, and decides which of the relay's users belong to a
server. No I/O.
"""

from collections.abc import Collection, Sequence
from typing import Final

from kingbus.base.api_types import FailoverReadinessData, UserData
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.placement.move import discards_relay_log
from kingbus.failover.shared.relay_users import (
    REPLICA_USER_PREFIX,
    Holder,
    find_generated_users,
    list_unclaimed,
    parse_server_id,
)
from kingbus.failover.shared.setup_site import name_interim
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import PrivilegeRequirement
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.setup.folder.site import SetupError, Site
from kingbus.setup.install.machine import DISABLE_COMMAND
from kingbus.setup.running import accounts
from kingbus.setup.running.checks import require_grantor, require_no_events
from kingbus.setup.running.nodes import NotYetError
from kingbus.setup.running.state import ServerState

_PRIVILEGES: Final = PrivilegeRequirement(
    task_description="replace the passwords",
    both=("CREATE USER", "SELECT", "PROCESS"),
    mysql=("SYSTEM_USER", "CONNECTION_ADMIN", "SYSTEM_VARIABLES_ADMIN", "REPLICATION_SLAVE_ADMIN"),
    mariadb=("CONNECTION ADMIN", "BINLOG ADMIN", "READ_ONLY ADMIN", "REPLICATION SLAVE ADMIN"),
)


def require_changeable_accounts(site: Site, server: ServerState) -> None:
    facts = server.facts
    needed = {*_PRIVILEGES.privilege_names_for(facts.dialect), *accounts.relay_privileges(facts.dialect)}
    require_grantor(server, needed, "change the passwords")
    for account in (site.relay, site.guard):
        if unmet := accounts.find_unmet_policy(account, server.password_policy):
            settings = "; ".join(f"SET GLOBAL {name} = {has}" for name, has in unmet.items())
            raise SetupError(
                f"the password policy of {facts.address} refuses the new password of {account.name}",
                hint=f"until the passwords are changed, relax it there: {settings}",
            )
    if facts.backup_lock:
        raise NotYetError(
            f"no password can change at {facts.address}, where a session holds {facts.backup_lock}",
            hint="repeat this command after the backup",
        )
    require_no_events(server, "for the passwords")


def require_restartable(facts: DatabaseServerFacts, links: Sequence[ReplicaStatus], purged: GtidSet) -> None:
    """Refuse if another login would make one of these channels hang, or cost it transactions."""
    if not any(discards_relay_log(facts, link) for link in links):
        return
    if facts.is_applier_blocked:
        raise NotYetError(
            f"replication at {facts.address} waits for a lock, so it cannot be stopped for a new password",
            hint="repeat this command once that lock is released",
        )
    if facts.missing_gtids(purged):
        raise SetupError(
            f"a new password would discard the relay log of {facts.address}, and the relay has purged a part of that",
            hint="repeat this command once that server has caught up",
        )


def list_outdated_guards(site: Site, failover: FailoverReadinessData | None, machines: int) -> list[str]:
    """List the guards without the new logins. Refuse unless each of the `machines` has one with them anyway."""
    if not failover:
        return []
    if why := failover.get("guards_unknown"):
        raise NotYetError(f"it is unknown whether the guards have the new logins: {why}", hint="kingbus status")
    revisions = failover["secrets_revisions"]
    outdated = [name for name in failover["guards"] if revisions.get(name) != site.secrets_revision]
    if outdated and len(failover["guards"]) - len(outdated) < machines:
        raise NotYetError(
            f"these guards do not have the new logins: {', '.join(outdated)}",
            hint="install the new bundles on their machines, or if that is done, run there: "
            f"sudo systemctl restart kingbus-guard. On a retired machine: sudo {DISABLE_COMMAND}",
        )
    return outdated


def list_relay_links(facts: DatabaseServerFacts, relay_names: frozenset[str]) -> list[ReplicaStatus]:
    return [link for link in facts.links if channel_connects_to(link, relay_names)]


def list_own_users(
    facts: DatabaseServerFacts, servers: Sequence[DatabaseServerFacts], users: Collection[UserData]
) -> list[str]:
    """List the users that kingbus has made for this server, unless an operator has put them to another use."""
    names = {user["name"] for user in users}
    named = [
        user
        for user in users
        if user["name"].startswith(REPLICA_USER_PREFIX) and parse_server_id(user["name"], "") == facts.server_id
    ]
    left = {link.user for other in servers if other.address != facts.address for link in other.links}
    left |= {user["name"] for user in named if user["channel"] or user.get("tables") or user.get("listener_of")}
    # While its stand-in exists, a user may lack its role because a run was interrupted.
    left |= {e["name"] for e in named if e["role"] != "replication" and name_interim(e["name"]) not in names}
    left |= {name_interim(user["name"]) for user in named}
    return sorted({user["name"] for user in named} - left)


def list_ownerless_users(servers: Sequence[DatabaseServerFacts], users: Collection[UserData]) -> list[str]:
    """List the users that look generated, but belong to none of these servers."""
    holders = [
        Holder(address=each.address, server_id=each.server_id, users=frozenset(link.user for link in each.links))
        for each in servers
    ]
    return list(list_unclaimed(holders, find_generated_users(users, "")))
