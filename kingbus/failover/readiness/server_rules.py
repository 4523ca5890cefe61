"""For `kingbus doctor`, lists the requirements for relaying, semi-sync, failover or undo that one database server does
not meet.

The rules come from the code that enforces each requirement. This module does no I/O.

The fixes for all problems of one server are combined into one block of `my.cnf` lines and one list of SQL statements.

Advice that the option files of `kingbus setup` answer, but that a running server cannot confirm, is set apart. Those
files are put in place without a restart, and a server hides a configured value once it is set at run time. So their
lines are advised only if a start has shown that they are missing, and are unknown otherwise.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kingbus.admin.health.table import is_managed
from kingbus.base.api_types import InstanceData, SyncerStatusData
from kingbus.base.problems import get_problem_kind
from kingbus.base.texts import format_instance_add_command, remove_backticks
from kingbus.failover.fitness import (
    PromotionObstacle,
    PromotionObstacleKind,
    assess_promotion_fitness,
    build_possible_row_loss_obstacle,
    list_recorded_promotion_obstacles,
)
from kingbus.failover.readiness.inspection import ServerInspection, VariableOrigin
from kingbus.failover.readiness.shortfalls import CheckedFeature, UnmetRequirement
from kingbus.failover.shared import events, rights, statements
from kingbus.failover.shared.setup_site import has_option_files
from kingbus.mysql.servers import reserved_connection
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import (
    GLOBAL_PRIVILEGE_LEVEL,
    SEE_REPLICATION,
    PrivilegeRequirement,
    PrivilegeRequirements,
)
from kingbus.mysql.servers.reader import LOG_REPLICA_UPDATES_NAMES
from kingbus.mysql.servers.semi_sync import (
    LOSSLESS_SEMI_SYNC_SETTINGS,
    SEMI_SYNC_VARIABLE_PREFIX,
    find_unacknowledged_commits_problem,
)
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.undo import rights as undo_rights
from kingbus.relay.source.advice import VERDICT_ERROR, VERDICT_WARNING
from kingbus.relay.state.instances import DatabaseInstance, format_approve_address_command

MISSING_PRIVILEGE_OBSTACLE_CODES: Final = frozenset(
    {PromotionObstacleKind.PRIVILEGES.value, PromotionObstacleKind.PLUGIN.value}
)
"""The codes of promotion obstacles that depend on the privileges of the MySQL user who promotes, rather than on the
state of the server.
"""

_PRIVILEGES_TO_READ_ACCOUNTS: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(
        task_description="see other accounts", both=("SELECT",), privilege_level=QualifiedTableName("mysql", "")
    ),
)
_ASK_STATUS_ADVICE: Final = "follow the advice of kingbus status"
"""For a step that depends on the other servers, which the rules for one server cannot judge."""
_DURABILITY_VARIABLES: Final = ("sync_binlog", "innodb_flush_log_at_trx_commit")
_DEPENDENT_FEATURE_BY_SETTING: Final = {
    "binlog_format": CheckedFeature.UNDO,
    "binlog_row_image": CheckedFeature.UNDO,
    "binlog_row_metadata": CheckedFeature.UNDO,
    "gtid_strict_mode": CheckedFeature.FAILOVER,
    **dict.fromkeys(LOG_REPLICA_UPDATES_NAMES, CheckedFeature.FAILOVER),
    **dict.fromkeys(_DURABILITY_VARIABLES, CheckedFeature.FAILOVER),
}
"""Maps each setting that `kingbus source check` examines to the feature that depends on it, such as undo or failover.
Settings that are not listed concern basic relaying.
"""
_BINLOG_FILTER_OPTIONS: Final = frozenset({"binlog_do_db", "binlog_ignore_db"})
_SETTINGS_REQUIRED_AT_SOURCE: Final = _BINLOG_FILTER_OPTIONS | {"binlog_format", "binlog_row_image"}
"""The settings whose warnings make `kingbus doctor` report a feature as not ready if they occur at the source. At other
servers they are only advice.
"""
_SKIPPED_SETTING_WARNINGS: Final = frozenset({"tls", "semi_sync", "replication_group", *_DURABILITY_VARIABLES})
"""The warnings of `kingbus source check` that `kingbus doctor` does not repeat. The TLS warning would describe the
operator's connection instead of the relay's, and the other settings have more precise checks of their own.
"""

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


def list_unmet_source_requirements(
    found: ServerInspection, row: InstanceData, status: SyncerStatusData, unavailable: Collection[CheckedFeature] = ()
) -> list[UnmetRequirement]:
    """List the problems that `kingbus doctor` reports for the source server, such as unsuitable settings, missing
    privileges and unsafe semi-sync.
    """
    facts = found.server_state
    switching = rights.SEMI_SYNC_SWITCH_PRIVILEGES + (
        rights.INSTALL_PLUGIN_PRIVILEGES if facts.semi_sync is None else ()
    )
    undoing = undo_rights.REQUIRED_UNDO_PRIVILEGES
    if any(each.name == "binlog_format" and each.verdict == VERDICT_WARNING for each in found.checks):
        undoing += undo_rights.SET_BINLOG_FORMAT_PRIVILEGES
    shortfalls = [
        *_find_server_setting_problems(found, is_source=True, unavailable=unavailable),
        *_find_read_only_source_problems(facts, row, status),
        *_find_events_that_do_not_run(found),
        *_find_semi_sync_ack_problems(found, status),
        *_find_missing_reserved_connection(found, is_source=True),
        *_find_thread_pool_lockout_risk(found, is_source=True),
        *_find_unapproved_address_problem(row),
        *_find_missing_feature_privileges(
            facts, CheckedFeature.SEMI_SYNC, switching, rights.KILL_COMMITS_PRIVILEGES + rights.KILL_SESSIONS_PRIVILEGES
        ),
        *_find_missing_failover_privileges(facts),
        *_find_missing_feature_privileges(facts, CheckedFeature.UNDO, undoing, undo_rights.SEE_TRIGGERS_PRIVILEGES),
    ]
    if (entry := DatabaseInstance.from_api_row(row)).suspect:
        shortfalls.append(
            UnmetRequirement(
                feature=CheckedFeature.FAILOVER,
                text=build_possible_row_loss_obstacle(entry).reason,
                action=_ASK_STATUS_ADVICE,
            )
        )
    if status["semi_sync"]:
        shortfalls += [
            *(() if has_option_files(status) else _advise_semi_sync_in_my_cnf(found)),
            *_advise_read_only_at_startup(found),
            *_advise_event_scheduler_off_at_startup(found),
        ]
    return shortfalls


def list_unmet_candidate_requirements(
    found: ServerInspection, row: InstanceData, ours: frozenset[str], *, is_source_sound: bool = True
) -> list[UnmetRequirement]:
    """List the problems that `kingbus doctor` reports for a replica that may be promoted to source in a failover.

    `ours` holds the addresses and server UUIDs of the relay and its sources, to recognize the replica's channels to
    them. Only a sound source is a measure for the replica's rows.
    """
    facts = found.server_state
    flaws = obstacles_to_promotion(DatabaseInstance.from_api_row(row), facts, ours)
    if not is_source_sound:
        flaws = [each._replace(hint=_ASK_STATUS_ADVICE) if each.hint_erases else each for each in flaws]
    shortfalls = [_obstacle_to_unmet_requirement(each, found) for each in flaws]
    known = {each.obstacle_kind.value for each in flaws}
    if not facts.grants.has_required_privileges(rights.REQUIRED_PROMOTION_PRIVILEGES, facts.dialect):
        known |= MISSING_PRIVILEGE_OBSTACLE_CODES
    # Also report the cluster leader's verdict on this replica. Only the leader has compared the replica's transaction
    # history with the relay's, and knows the privileges of the guard's MySQL user.
    if row["verdict"] in {"unfit", "unreachable"} and row["code"] not in known:
        text = f"the relay reports: {row['reason']}"
        action = _ASK_STATUS_ADVICE if row.get("hint_erases") and not is_source_sound else row["hint"]
        shortfalls.append(UnmetRequirement(feature=CheckedFeature.FAILOVER, text=text, action=action))
    explained = {name for each in shortfalls for name in each.my_cnf_options} | _BINLOG_FILTER_OPTIONS
    return [
        *shortfalls,
        *_find_server_setting_problems(
            replace(found, checks=[each for each in found.checks if each.name not in explained]), is_source=False
        ),
        *_find_missing_reserved_connection(found, is_source=False),
        *_find_thread_pool_lockout_risk(found, is_source=False),
        *_find_semi_sync_blocked_applier(facts),
        *_find_unapproved_address_problem(row),
        *_find_missing_failover_privileges(facts),
        *_advise_read_only_at_startup(found),
        *_advise_event_scheduler_off_at_startup(found),
    ]


def list_unmet_requirements_before_setup(
    found: ServerInspection, ours: frozenset[str], *, is_source: bool
) -> list[UnmetRequirement]:
    """List the problems of a primary or its replica that can be seen before a relay exists.

    `ours` holds the addresses and identities of the site's servers.
    """
    facts = found.server_state
    shortfalls = []
    if not is_source:
        passing = {PromotionObstacleKind.LOCKED, PromotionObstacleKind.BLOCKED}
        shortfalls = [
            replace(_obstacle_to_unmet_requirement(each, found), is_only_recommendation=each.obstacle_kind in passing)
            for each in obstacles_to_promotion(None, facts, ours)
        ]
        shortfalls += _find_semi_sync_blocked_applier(facts)
    return [
        *shortfalls,
        *_find_server_setting_problems(found, is_source=is_source),
        *_find_thread_pool_lockout_risk(found, is_source=is_source),
        *_find_missing_failover_privileges(facts),
        *_advise_read_only_at_startup(found),
        *_advise_event_scheduler_off_at_startup(found),
    ]


def list_non_candidate_replica_advice(found: ServerInspection) -> list[UnmetRequirement]:
    """List the recommendations of `kingbus doctor` for a replica that is never promoted, but whose replication the
    guard keeps running. None of them blocks a feature.
    """
    shortfalls = [
        *_find_semi_sync_blocked_applier(found.server_state),
        *_find_missing_feature_privileges(
            found.server_state, CheckedFeature.FAILOVER, rights.REQUIRED_REJOIN_PRIVILEGES
        ),
        *_advise_read_only_at_startup(found),
    ]
    return [replace(each, is_only_recommendation=True) for each in shortfalls]


def obstacles_to_promotion(
    entry: DatabaseInstance | None, facts: DatabaseServerFacts, ours: frozenset[str]
) -> list[PromotionObstacle]:
    """List every problem that would prevent promoting this server to source, for `kingbus doctor`.
    An actual promotion stops at the first problem.
    """
    found = [] if entry is None else list(list_recorded_promotion_obstacles(entry, facts.uuid))
    waived = {PromotionObstacleKind(each) for each in MISSING_PRIVILEGE_OBSTACLE_CODES}
    if not facts.grants.has_required_privileges(SEE_REPLICATION, facts.dialect):
        # Do not report stopped replication, because this MySQL user lacks the privilege for SHOW REPLICA STATUS, so the
        # server only seems not to replicate.
        waived.add(PromotionObstacleKind.STOPPED)
    while (judged := assess_promotion_fitness(None, facts, None, ours=ours, waived=waived)).verdict == "unfit":
        found.append(
            PromotionObstacle(PromotionObstacleKind(judged.code), judged.reason, judged.hint, judged.hint_erases)
        )
        waived.add(PromotionObstacleKind(judged.code))
    return found


def _obstacle_to_unmet_requirement(obstacle: PromotionObstacle, found: ServerInspection) -> UnmetRequirement:
    shortfall = UnmetRequirement(feature=CheckedFeature.FAILOVER, text=obstacle.reason, action=obstacle.hint)
    if obstacle.obstacle_kind is PromotionObstacleKind.UNLOGGED:
        return replace(shortfall, my_cnf_options={found.server_state.unlogged: "ON"})
    return shortfall


def _find_server_setting_problems(
    found: ServerInspection, *, is_source: bool, unavailable: Collection[CheckedFeature] = ()
) -> Iterator[UnmetRequirement]:
    """Convert the failed setting checks of `kingbus source check` into problems for `kingbus doctor` to report.

    For a replica, most problems are only advice, because its settings matter only once it has become the source.
    """
    lax = {each.partition("=")[0] for each in found.server_state.lax_flushing}
    for check in found.checks:
        step = _DEPENDENT_FEATURE_BY_SETTING.get(check.name, CheckedFeature.RELAY)
        text = f"{check.name} is {check.value}: {check.problem or check.benefit}"
        is_advice = not (is_source and check.name in _SETTINGS_REQUIRED_AT_SOURCE)
        if check.verdict == VERDICT_ERROR:
            step, is_advice = CheckedFeature.RELAY if is_source else CheckedFeature.FAILOVER, False
        elif check.name in lax:
            is_advice = False
            text = (
                f"{check.name} is {check.value}: a crash can lose rows, and would make the server "
                "suspect, so that no guard promotes it or makes it writable"
            )
        elif check.name in _SKIPPED_SETTING_WARNINGS or not (check.verdict == VERDICT_WARNING or check.wanted):
            continue
        elif step in unavailable and check.verdict == VERDICT_WARNING:
            # Connectors and replicas depend on these settings too.
            step, is_advice = CheckedFeature.RELAY, True
        elif check.name in LOG_REPLICA_UPDATES_NAMES:
            text = f"{check.name} is OFF: its binary log lacks what it applies as a replica"
        yield UnmetRequirement(
            feature=step,
            text=text,
            is_only_recommendation=is_advice,
            action="" if check.wanted else check.hint,
            my_cnf_options=check.wanted,
        )


def _may_open_by_hand(row: InstanceData, status: SyncerStatusData) -> bool:
    """Tell whether nothing has to come before making a read-only source writable."""
    failover = status.get("failover")
    may_be_retired = status.get("by_position") or is_managed(status)
    return status.get("status") == "running" and not (
        may_be_retired
        or row.get("suspect")
        or row.get("is_unexamined")
        or (failover and failover["is_guarded"])
        or any(get_problem_kind(each["code"]).unsettles_source for each in status.get("problems", ()))
    )


def _find_read_only_source_problems(
    facts: DatabaseServerFacts, row: InstanceData, status: SyncerStatusData
) -> Iterator[UnmetRequirement]:
    if facts.guards:
        opening = "; ".join(statements.make_writable_statements(facts))
        action = f"if it is meant to be the primary, run there: {opening}"
        if facts.is_managed or not _may_open_by_hand(row, status):
            action = _ASK_STATUS_ADVICE
        for step, what in (
            (CheckedFeature.SEMI_SYNC, "confirms no commits"),
            (CheckedFeature.UNDO, "cannot apply an undo"),
        ):
            yield UnmetRequirement(feature=step, text=f"the source is read-only, and so it {what}", action=action)


def _advise_read_only_at_startup(found: ServerInspection) -> Iterator[UnmetRequirement]:
    """Recommend `read_only = ON` in `my.cnf`, so that the server does not accept writes right after a restart. Yield
    nothing if an option file or the command line already sets that.
    """
    facts, configured = (found.server_state, {VariableOrigin.OPTION_FILE, VariableOrigin.COMMAND_LINE})
    if any(found.origin_of_variable(name) in configured for name in facts.guards):
        return
    is_unknown = found.origin_of_variable("read_only") is VariableOrigin.UNKNOWN
    yield UnmetRequirement(
        feature=CheckedFeature.FAILOVER,
        text="every server should start read-only, "
        + (
            "and this server does not show whether its configuration sets read_only"
            if is_unknown
            else "but this one was started without read_only"
        ),
        is_only_recommendation=True,
        action="with that setting, a restart of the source leaves it read-only until `kingbus source guard` makes it "
        "writable. Without a guard, run on the source: SET GLOBAL read_only = OFF"
        if facts.is_writable
        else "",
        my_cnf_options={"read_only": "ON"},
    )


def _advise_event_scheduler_off_at_startup(found: ServerInspection) -> Iterator[UnmetRequirement]:
    """Recommend `event_scheduler = OFF` in `my.cnf` of a server that has scheduled events, because `read_only` does not
    stop an event whose definer is an administrator. Replicated events count too, because a promotion enables them.

    `super_read_only` in `my.cnf` would not do. MariaDB lacks it, MySQL before 8.0.26 does not restart the scheduler
    afterwards, and a promotion may persist `super_read_only = OFF`.
    """
    facts = found.server_state
    names = [each.name for each in (*found.enabled_events, *found.replicated_events)]
    is_unknown = found.origin_of_variable("event_scheduler") is VariableOrigin.UNKNOWN
    if not names or not (facts.runs_events or is_unknown):
        return
    yield UnmetRequirement(
        feature=CheckedFeature.FAILOVER,
        text="read_only does not stop the scheduled events of an administrator, so a restarted source or former source "
        f"could write ({events.format_event_names(names)}). The event scheduler should be off at the start, "
        + (
            "and this server does not show whether its configuration says so"
            if is_unknown
            else "but this server was started with it on"
        ),
        is_only_recommendation=True,
        action="with that setting, `kingbus source guard` starts the scheduler when it makes a "
        "restarted source writable. If you make the source writable yourself, also run there: "
        + statements.set_event_scheduler_statement("ON")
        if facts.is_writable
        else "",
        my_cnf_options={"event_scheduler": "OFF"},
    )


def _find_events_that_do_not_run(found: ServerInspection) -> Iterator[UnmetRequirement]:
    """Report the scheduled events that a promotion or a restart may have left off at the source.

    A source that is read-only, or that replicates from another server, is not expected to run them. The findings are
    only advice, because the operator may want an event to be off.
    """
    facts = found.server_state
    if not facts.is_writable or any(not link.is_stopped for link in facts.links):
        return
    if found.replicated_events:
        names = events.format_event_names([each.name for each in found.replicated_events])
        yield UnmetRequirement(
            feature=CheckedFeature.FAILOVER,
            text="these scheduled events do not run, because they are still disabled from this "
            f"server's time as a replica: {names}",
            is_only_recommendation=True,
            action=events.advise_on_enabling_events(found.replicated_events, facts),
        )
    if found.enabled_events and not facts.runs_events:
        names = events.format_event_names([each.name for each in found.enabled_events])
        yield UnmetRequirement(
            feature=CheckedFeature.FAILOVER,
            text=f"these scheduled events do not run, because the event scheduler is off: {names}",
            is_only_recommendation=True,
            action=f"to start it, run there: {statements.set_event_scheduler_statement('ON')}",
        )


def _find_semi_sync_ack_problems(found: ServerInspection, status: SyncerStatusData) -> Iterator[UnmetRequirement]:
    """Yield the problems at the source that would undermine semi-sync with the relay.

    These are other semi-sync replicas that could acknowledge commits in the relay's place, and a relay user whose
    privileges could not be checked.
    """
    facts, semi_sync = found.server_state, found.server_state.semi_sync
    # Check for other semi-sync replicas only while the relay's semi-sync is off. Once it is on, the relay reports that
    # problem itself.
    if semi_sync is not None and not status["semi_sync"]:
        settings = {**semi_sync.settings, "enabled": "ON"}
        waiting = replace(semi_sync, settings=settings, is_waiting=True)
        if shared := find_unacknowledged_commits_problem(facts.address, waiting, others=semi_sync.clients):
            yield UnmetRequirement(
                feature=CheckedFeature.SEMI_SYNC, text=shared.cause, action=remove_backticks(shared.advice)
            )
    if not (found.relay_account_grants or status["semi_sync"]):
        yield UnmetRequirement(
            feature=CheckedFeature.SEMI_SYNC,
            text=f"the privileges of the relay's user {status['mysql_user']} were not checked, "
            f"because {facts.grants.account} may not read the schema mysql",
            is_only_recommendation=True,
            action="grant the privileges to read the schema mysql, and repeat this command",
            missing_privileges=_PRIVILEGES_TO_READ_ACCOUNTS,
        )


def _find_missing_reserved_connection(found: ServerInspection, *, is_source: bool) -> Iterator[UnmetRequirement]:
    facts = found.server_state
    for grants in found.relay_account_grants:
        if lockout := reserved_connection.max_connections_lockout_problem(facts.address, grants, facts.dialect):
            yield UnmetRequirement(
                feature=CheckedFeature.SEMI_SYNC if is_source else CheckedFeature.FAILOVER,
                text=lockout.text if is_source else f"once it is the source: {lockout.text}",
                is_only_recommendation=not is_source,
                sql_statements=reserved_connection.build_reserved_connection_grants(
                    grants.account, facts.dialect, is_super_read_only=statements.is_super_read_only(facts)
                ),
            )


def _find_thread_pool_lockout_risk(found: ServerInspection, *, is_source: bool) -> Iterator[UnmetRequirement]:
    if found.has_thread_pool_but_no_extra_port:
        yield UnmetRequirement(
            feature=CheckedFeature.SEMI_SYNC if is_source else CheckedFeature.FAILOVER,
            text=reserved_connection.build_thread_pool_lockout_warning(found.server_state.address).text,
            action="let the kingbus nodes reach both the server's normal port and its extra_port directly",
            my_cnf_options=reserved_connection.THREAD_POOL_BYPASS_OPTIONS,
        )


def _advise_semi_sync_in_my_cnf(found: ServerInspection) -> Iterator[UnmetRequirement]:
    """Advise putting the semi-sync options into `my.cnf` at a source that has no SET PERSIST."""
    semi_sync = found.server_state.semi_sync
    if semi_sync is None or not semi_sync.is_enabled or found.server_state.dialect.supports_set_persist:
        return
    options = {
        variable: value
        for name, value in (LOSSLESS_SEMI_SYNC_SETTINGS | {"enabled": "ON"}).items()
        if name in semi_sync.settings
        and found.origin_of_variable(variable := semi_sync.variable_name_for(name)) is VariableOrigin.UNKNOWN
    }
    if options and not found.server_state.is_in_group:
        yield UnmetRequirement(
            feature=CheckedFeature.SEMI_SYNC,
            text="a restart switches semi-sync off unless my.cnf has its settings, and the server "
            "does not show whether it has them",
            is_only_recommendation=True,
            my_cnf_options=options,
        )


def _find_semi_sync_blocked_applier(facts: DatabaseServerFacts) -> Iterator[UnmetRequirement]:
    if facts.semi_sync is not None and facts.semi_sync.lacks_semi_sync_replicas:
        yield UnmetRequirement(
            feature=CheckedFeature.FAILOVER,
            text="semi-sync is on at this replica, so its applier waits for acknowledgements that nobody sends",
            action=format_instance_add_command(facts.address),
            my_cnf_options={facts.semi_sync.variable_name_for("enabled"): "OFF"},
        )


def _find_unapproved_address_problem(row: InstanceData) -> Iterator[UnmetRequirement]:
    if not row.get("is_approved", True):
        yield UnmetRequirement(
            feature=CheckedFeature.FAILOVER,
            text="guards do not log in at this server, because no administrator has approved "
            "its address for automatic failover",
            action=format_approve_address_command(row["address"]),
        )


def _find_missing_failover_privileges(facts: DatabaseServerFacts) -> Iterator[UnmetRequirement]:
    """Report the privileges that the operator's MySQL user lacks on this server for a failover. The source and the
    replicas need the same privileges, because a failover swaps their roles.
    """
    always = rights.REQUIRED_PROMOTION_PRIVILEGES + rights.REQUIRED_REJOIN_PRIVILEGES
    always += rights.INSTALL_PLUGIN_PRIVILEGES if facts.semi_sync is None else ()
    return _find_missing_feature_privileges(facts, CheckedFeature.FAILOVER, always, rights.OPTIONAL_REJOIN_PRIVILEGES)


def _find_missing_feature_privileges(
    facts: DatabaseServerFacts,
    step: CheckedFeature,
    always: PrivilegeRequirements,
    sometimes: PrivilegeRequirements = (),
) -> Iterator[UnmetRequirement]:
    """Report the privileges that the operator's MySQL user lacks for the feature `step`, such as failover. A missing
    privilege from `always` blocks the feature, whereas one from `sometimes` is only recommended.

    Table privileges are required on `*.*`, because any table may need an undo some day.
    """
    for needs, is_advice in ((always, False), (sometimes, True)):
        everywhere = (replace(need, privilege_level=need.privilege_level or GLOBAL_PRIVILEGE_LEVEL) for need in needs)
        if lacked := tuple(n for n in everywhere if not facts.grants.has_required_privileges((n,), facts.dialect)):
            purposes = "; ".join(dict.fromkeys(f"to {need.task_description}" for need in lacked))
            text = f"{facts.grants.account} lacks privileges {purposes}"
            yield UnmetRequirement(feature=step, text=text, is_only_recommendation=is_advice, missing_privileges=lacked)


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
