"""Combines the fixes for all problems that `kingbus doctor` found on one database server into one block of `my.cnf`
lines and one list of SQL statements. This module does no I/O.

Also sets apart the advice that the option files of `kingbus setup` answer, but that a running server cannot confirm.
Those files are put in place without a restart, and a server hides a configured value once it is set at run time. So
their lines are advised only if a start has shown that they are missing, and are unknown otherwise.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.failover.readiness.inspection import ServerInspection, VariableOrigin
from kingbus.failover.readiness.shortfalls import UnmetRequirement
from kingbus.mysql.servers.reader import LOG_REPLICA_UPDATES_NAMES
from kingbus.mysql.servers.semi_sync import SEMI_SYNC_VARIABLE_PREFIX

_VARIABLES_FIXABLE_BY_SET_GLOBAL: Final = frozenset(
    (
        *("sync_binlog", "innodb_flush_log_at_trx_commit", "gtid_strict_mode"),
        *("binlog_checksum", "binlog_row_metadata"),
        *("binlog_expire_logs_seconds", "expire_logs_days"),
    )
)
"""The server variables that `kingbus doctor` advises changing with SET GLOBAL, because the change affects all sessions
without a restart.

`binlog_format` and `binlog_row_image` are not listed, because open sessions keep their old values.
"""
_NO_RESTART_NEEDED_OPTION_PREFIXES: Final = ("read_only", "event_scheduler", SEMI_SYNC_VARIABLE_PREFIX)
"""The prefixes of the `my.cnf` options (read_only, event_scheduler and semi-sync) for which `kingbus doctor` asks for
no restart. They matter only at the next start, because kingbus sets these variables on a running server itself.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerFixes:
    """The fixes that `kingbus doctor` recommends for one server: lines for the `[mysqld]` section of `my.cnf`, and SQL
    statements for an administrator to run.

    `options_needing_restart` names the options that take effect only after a restart. `options_on_command_line` names
    the options that are set on the server's command line, where `my.cnf` cannot override them.
    """

    my_cnf: Sequence[str] = ()
    statements: Sequence[str] = ()
    options_needing_restart: Sequence[str] = ()
    options_on_command_line: Sequence[str] = ()


def collect_server_fixes(found: ServerInspection, shortfalls: Sequence[UnmetRequirement]) -> ServerFixes:
    facts = found.server_state
    options = {name: value for each in shortfalls for name, value in each.my_cnf_options.items()}
    statements = facts.grants.build_missing_grant_statements(
        tuple(need for each in shortfalls for need in each.missing_privileges),
        facts.dialect,
        is_super_read_only="super_read_only" in facts.guards,
    )
    statements += [statement for each in shortfalls for statement in each.sql_statements]
    for name, value in options.items():
        if name in _VARIABLES_FIXABLE_BY_SET_GLOBAL:
            statements.append(f"SET {facts.dialect.most_persistent_set_scope} {name} = {value}")
        # Remove a value stored by SET PERSIST, because it would override the new line in my.cnf.
        elif name in found.persisted_variable_names:
            statements.append(f"RESET PERSIST IF EXISTS {name}")
    return ServerFixes(
        my_cnf=[f"{name} = {value}" for name, value in options.items()],
        statements=statements,
        options_needing_restart=[
            name
            for name in options
            if not (name in _VARIABLES_FIXABLE_BY_SET_GLOBAL or name.startswith(_NO_RESTART_NEEDED_OPTION_PREFIXES))
        ],
        options_on_command_line=[
            name for name in options if found.origin_of_variable(name) is VariableOrigin.COMMAND_LINE
        ],
    )


def split_off_unknown(
    found: ServerInspection, shortfalls: Sequence[UnmetRequirement]
) -> tuple[list[UnmetRequirement], list[str]]:
    """Return what the server is known to lack, and notes on what only its next start settles."""
    unknown = [
        each
        for each in shortfalls
        if each.is_only_recommendation
        and each.my_cnf_options
        and all(_is_unknown(found, name) for name in each.my_cnf_options)
    ]
    notes = [
        f"after a switchover, it can be promoted again only once a start has switched {name} on"
        if name in LOG_REPLICA_UPDATES_NAMES
        else f"it cannot show whether it would start with {name} {value.lower()}, as the site's option files say"
        for each in unknown
        for name, value in each.my_cnf_options.items()
    ]
    return [each for each in shortfalls if each not in unknown], notes


def _is_unknown(found: ServerInspection, name: str) -> bool:
    if name == "read_only" and found.server_state.persisted:
        return True  # A copy of the data restarts the server before it gets its file.
    if name in {"read_only", "event_scheduler"}:
        return not found.has_restarted_since_setup or found.origin_of_variable(name) is VariableOrigin.UNKNOWN
    return name in LOG_REPLICA_UPDATES_NAMES and not found.has_restarted_since_setup
