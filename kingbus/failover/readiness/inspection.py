"""Reads the settings and privileges of one server that `kingbus doctor` judges. This module changes nothing at any
server.
"""

import time
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final
from uuid import uuid4

import trio

from kingbus.failover.shared import events
from kingbus.failover.shared.relay_accounts import read_grants_by_user_name
from kingbus.failover.shared.setup_site import GUARD_USER
from kingbus.mysql.servers.connection import SOURCE_HEARTBEAT_PERIOD_SECONDS, SourceConnection
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import Grants
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.relay.source.advice import SettingCheckResult, check_source_settings

LOGIN_SECONDS_MAX: Final = 5.0
QUERY_TIMEOUT_SECONDS: Final = 10.0
_MARIADB_VARIABLE_ORIGINS_SQL: Final = (
    "SELECT variable_name AS name, global_value_origin AS origin FROM information_schema.system_variables"
)
_MYSQL_VARIABLE_ORIGINS_SQL: Final = (
    "SELECT variable_name AS name, variable_source AS origin FROM performance_schema.variables_info"
)
# Debian names the socket in a main file that only includes the others.
_OPTION_FILES_SQL: Final = (
    (
        "SELECT variable_path AS path FROM performance_schema.variables_info"
        " WHERE variable_source IN ('GLOBAL', 'SERVER', 'EXPLICIT', 'EXTRA') AND variable_name <> 'socket'"
    ),
    (
        "SELECT global_value_path AS path FROM information_schema.system_variables"
        " WHERE global_value_origin = 'CONFIG' AND variable_name <> 'SOCKET'"
    ),
)
_PASSWORD_TIMES_SQL: Final = (
    "SELECT UNIX_TIMESTAMP(password_last_changed) AS time FROM mysql.user",
    "SELECT JSON_VALUE(priv, '$.password_last_changed') AS time FROM mysql.global_priv",
)
_PERSISTED_VARIABLES_SQL: Final = "SELECT variable_name AS name FROM performance_schema.persisted_variables"


class VariableOrigin(Enum):
    """Where a server variable got its value, such as the compiled default or an option file."""

    DEFAULT = auto()
    OPTION_FILE = auto()
    COMMAND_LINE = auto()
    UNKNOWN = auto()
    """The variable's configured value cannot be determined, because SET has overridden it or the server does not report
    where variables come from.
    """


_VARIABLE_ORIGIN_BY_NAME: Final = {
    **dict.fromkeys(("COMPILED", "COMPILE-TIME", "AUTO"), VariableOrigin.DEFAULT),
    **dict.fromkeys(("CONFIG", "GLOBAL", "SERVER", "EXPLICIT", "EXTRA", "USER"), VariableOrigin.OPTION_FILE),
    **dict.fromkeys(("COMMAND_LINE", "COMMAND-LINE"), VariableOrigin.COMMAND_LINE),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerInspection:
    """The settings and accounts of one database server, as `kingbus doctor` reads them with the operator's MySQL login.

    `checks` are the results of `kingbus source check`. `persisted_variable_names` names the variables that SET PERSIST
    has stored, which take precedence over `my.cnf`. `relay_account_grants` holds the grants of the accounts that have
    the relay's MySQL user name, as far as the login may see them. The same limit applies to the scheduled events in
    `enabled_events` and `replicated_events`.
    """

    server_state: DatabaseServerFacts
    checks: Sequence[SettingCheckResult] = ()
    origin_by_variable: Mapping[str, VariableOrigin] = field(default_factory=dict)
    persisted_variable_names: frozenset[str] = frozenset()
    relay_account_grants: Sequence[Grants] = ()
    has_thread_pool_but_no_extra_port: bool = False
    enabled_events: Sequence[events.EventDefinition] = ()
    replicated_events: Sequence[events.EventDefinition] = ()
    option_files: frozenset[str] = frozenset()
    """The files from which the server shows that it has an option."""
    has_restarted_since_setup: bool = False
    """Whether it is known to have started after `kingbus setup` last set the guards' password there."""
    is_managed: bool = False
    """Whether the server shows a sign of a provider, such as Amazon RDS."""

    def origin_of_variable(self, variable: str) -> VariableOrigin:
        return self.origin_by_variable.get(variable, VariableOrigin.UNKNOWN)


def inspect_server(account: OperatorAccount, address: str, *, relay_user: str, mode: str) -> ServerInspection:
    """Log in to the database server at `address`, and read the state, settings and accounts that `kingbus doctor`
    checks.

    `mode` is the `source.mode` setting: whether the relay replicates by GTID or by file position. This function blocks,
    and raises KingbusError.
    """
    server = account.create_server_connection(address, login_seconds=LOGIN_SECONDS_MAX, seconds=QUERY_TIMEOUT_SECONDS)
    with closing(server):
        facts = look(server)
        origins, persisted = (
            _read_variable_origins(server, facts),
            server.run_first_accepted_statement(_PERSISTED_VARIABLES_SQL) or (),
        )
        relay_accounts = read_grants_by_user_name(server, relay_user)
        pool = server.variables(("thread_handling", "extra_port"))
        enabled, replicated = _read_enabled_and_replicated_events(server)
        files = server.run_first_accepted_statement(*_OPTION_FILES_SQL) or ()
        queries = (f"{each} WHERE user = '{GUARD_USER}'" for each in _PASSWORD_TIMES_SQL)
        set_at = [float(row["time"]) for row in server.run_first_accepted_statement(*queries) or () if row["time"]]
    return ServerInspection(
        server_state=facts,
        checks=trio.run(_run_source_setting_checks, account, address, mode),
        origin_by_variable=origins,
        persisted_variable_names=frozenset(str(row["name"]).lower() for row in persisted),
        relay_account_grants=relay_accounts,
        has_thread_pool_but_no_extra_port=facts.dialect.is_mariadb
        and pool == {"thread_handling": "pool-of-threads", "extra_port": "0"},
        enabled_events=enabled,
        replicated_events=replicated,
        option_files=frozenset(str(row["path"]) for row in files if row["path"]),
        has_restarted_since_setup=bool(set_at) and max(set_at) < facts.started,
        is_managed=facts.is_managed,
    )


def _read_enabled_and_replicated_events(
    server: AdminServerConnection,
) -> tuple[list[events.EventDefinition], list[events.EventDefinition]]:
    """Read the scheduled events that are enabled, and those that replication has disabled. Return no events if the
    server cannot run any, because it was started with `event_scheduler=DISABLED` or cannot read its table of events.
    """
    with suppress(ServerRefusedError):
        if server.variables(("event_scheduler",)).get("event_scheduler") != "DISABLED":
            return events.list_enabled_events(server), events.list_replicated_events(server)
    return [], []


def _read_variable_origins(server: AdminServerConnection, facts: DatabaseServerFacts) -> dict[str, VariableOrigin]:
    rows = server.run_first_accepted_statement(
        _MARIADB_VARIABLE_ORIGINS_SQL if facts.dialect.is_mariadb else _MYSQL_VARIABLE_ORIGINS_SQL
    )
    return {
        str(row["name"]).lower(): _VARIABLE_ORIGIN_BY_NAME.get(row["origin"], VariableOrigin.UNKNOWN)
        for row in rows or ()
    }


async def _run_source_setting_checks(account: OperatorAccount, address: str, mode: str) -> list[SettingCheckResult]:
    """Run the checks of `kingbus source check` on a server, through the same kind of replication connection that the
    relay would use.
    """
    connection = await SourceConnection.open(
        address,
        user=account.user,
        password=account.password,
        tls=account.login_policy.tls_options,
        is_trusted=True,
        seconds=QUERY_TIMEOUT_SECONDS,
    )
    with closing(connection):
        info = await connection.ask(replica_uuid=str(uuid4()), heartbeat_seconds=SOURCE_HEARTBEAT_PERIOD_SECONDS)
        clock = time.time()
        return check_source_settings(await connection.survey_source_settings(info), clock=clock, mode=mode)
