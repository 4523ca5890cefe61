"""Everything that a dry run or a refused `instance add` must leave as it was."""

import json
import re
from dataclasses import dataclass
from typing import Any, Self

from tests.drills.adopt.databases import Database
from tests.drills.adopt.sites import Site

_CHANNEL_SETTINGS = re.compile(
    r"Source_(Host|Port|User|Bind|Retry_Count|SSL_.*|TLS_Version|public_key_path)|Connect_Retry"
    r"|Replicate_.*|SQL_Delay|Auto_Position|Using_Gtid|Until_Condition|Get_Source_public_key"
    r"|Replica_(IO|SQL)_Running|Replica_heartbeat_period|Parallel_Mode"
)
_MOVING_VARIABLES = re.compile(r"gtid_(executed|owned|purged|binlog_.*|current_pos|slave_pos)")
_FAILOVER_TABLES = (
    "replication_asynchronous_connection_failover",
    "replication_asynchronous_connection_failover_managed",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """The state of the replica and of the relay, without what moves while they replicate."""

    channels: dict[str, dict[str, Any]]
    """The settings of each channel of the replica, and whether its threads run."""
    facts: dict[str, Any]
    own_gtids: list[str]
    """The transactions that the replica has written itself."""
    retrieved: dict[str, str]
    """The GTIDs in each channel's relay log. MariaDB does not show them."""

    @classmethod
    def of(cls, site: Site) -> Self:
        statuses = site.replica.channels()
        facts = _variables(site.replica) | _relay_facts(site)
        facts["accounts"] = site.replica.server.execute("SELECT user, host FROM mysql.user")
        if not site.replica.server.is_old:
            for table in _FAILOVER_TABLES:
                facts[table] = site.replica.server.execute(f"SELECT * FROM mysql.{table}")
        if site.delayed_checksums and site.channel in statuses:
            # A delayed applier stands still, so its file changes only if the relay log is purged.
            facts["relay log"] = statuses[site.channel]["Relay_Log_File"]
        return cls(
            channels={
                name: {key: each for key, each in status.items() if _CHANNEL_SETTINGS.fullmatch(key)}
                for name, status in statuses.items()
            },
            facts=facts,
            own_gtids=_own_gtids(site.replica),
            retrieved={name: each.get("Retrieved_Gtid_Set", "") for name, each in statuses.items()},
        )

    def changes_since(self, before: Snapshot, replica: Database) -> list[str]:
        """Describe each difference from an earlier snapshot."""
        found = differences(before.facts, self.facts)
        for name in sorted(before.channels.keys() | self.channels.keys()):
            if name not in before.channels or name not in self.channels:
                found.append(f"channel '{name}' is {'new' if name in self.channels else 'gone'}")
                continue
            changed = differences(before.channels[name], self.channels[name])
            found += [f"channel '{name}': {each}" for each in changed]
            had, has = before.retrieved[name], self.retrieved[name]
            if had and not replica.server.value("SELECT GTID_SUBSET(%s, %s)", had, has):
                found.append(f"channel '{name}' had retrieved '{had}', and now has '{has}'")
        return found


def differences(before: dict[str, Any], after: dict[str, Any]) -> list[str]:
    """Describe each key whose value differs."""
    return [
        f"{key} was {before.get(key)!r} and is {after.get(key)!r}"
        for key in sorted(before.keys() | after.keys())
        if before.get(key) != after.get(key)
    ]


def _variables(replica: Database) -> dict[str, Any]:
    rows = replica.server.execute("SHOW GLOBAL VARIABLES")
    found = {name: value for name, value in rows if not _MOVING_VARIABLES.fullmatch(name)}
    file = replica.server.data_dir / "mysqld-auto.cnf"
    persisted = json.loads(file.read_text()) if file.exists() else {}
    for section in persisted.values():
        if isinstance(section, dict):
            found |= {f"persisted {name}": each.get("Value") for name, each in section.items()}
    return found


def _own_gtids(replica: Database) -> list[str]:
    if replica.is_mariadb:
        gtids = str(replica.server.value("SELECT @@gtid_binlog_state")).split(",")
        return [gtid for gtid in gtids if f"-{replica.server.server_id}-" in gtid]
    uuid = replica.server.server_uuid()
    return [gtids for gtids in replica.server.gtid_executed().split(",") if uuid in gtids]


def _relay_facts(site: Site) -> dict[str, Any]:
    facts = {}
    for channel in site.relay_channels:
        instances = site.node.get(f"/instances?compare=false&channel={channel}")
        facts[f"users of relay channel '{channel}'"] = site.node.get(f"/users?channel={channel}")
        facts[f"instances of relay channel '{channel}'"] = [
            (each["address"], each["role"], each["may_promote"])
            for each in instances
            if each["address"] != site.source.address  # The relay records its source by itself.
        ]
    return facts
