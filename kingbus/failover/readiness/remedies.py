"""Combines the fixes for all problems that `kingbus doctor` found on one database server into one block of `my.cnf`
lines and one list of SQL statements. This module does no I/O.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.failover.readiness.inspection import ServerInspection, VariableOrigin
from kingbus.failover.readiness.shortfalls import UnmetRequirement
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
