"""Checks a database server's settings for `kingbus source check`, and gives the value, problem and remedy of each. This
module does no I/O.

Settings that make replication impossible are determined by `rules.settings`. The other checks produce warnings
that an operator should see before configuring the source.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT
from kingbus.base.inputs.addresses import Address
from kingbus.base.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.base.problems import CLOCK_SKEW_SECONDS_MAX
from kingbus.base.texts import remove_backticks
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.protocol.providers import (
    ADVISED_BINLOG_RETENTION_SECONDS_MIN,
    RDS_SET_RETENTION_SQL,
    SUGGESTED_RETENTION_SECONDS,
    Provider,
    advise_longer_retention,
)
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.mysql.servers import server_info
from kingbus.mysql.servers.group import WRITES_OUTSIDE_GROUP_REASON
from kingbus.mysql.servers.hourly_limits import (
    CLOSE_POLLING_NEEDS,
    LIGHT_POLLING_NEEDS,
    HourlyLimits,
    format_lifting_statement,
)
from kingbus.mysql.servers.reader import LOG_REPLICA_UPDATES_NAMES
from kingbus.mysql.servers.semi_sync import (
    BEFORE_MOVING_REPLICA_ADVICE,
    find_unacknowledged_commits_problem,
    iter_unsafe_semi_sync_settings,
)
from kingbus.mysql.servers.server_info import (
    FILE_POSITION_MODE,
    GTID_MODE,
    SourceInfo,
    clock_difference,
    source_setting_warnings,
)
from kingbus.mysql.servers.survey import SourceConfigurationReport
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.decision import decide_source_action
from kingbus.relay.source.choice.inputs import CandidateServerReport, RelaySourceState, SourceDecisionContext
from kingbus.relay.source.choice.rules.settings import iter_settings_blocking_replication

_RELAY_SERVER_ID_RANGE: Final = range(1 << 30, 1 << 31)
"""The range from which a kingbus relay picks its `server_id`. A replica with an id in this range is assumed to be a
relay.
"""

VERDICT_OK: Final = "ok"
VERDICT_WARNING: Final = "warning"
VERDICT_ERROR: Final = "error"
VERDICT_UNKNOWN: Final = "unknown"
"""The result of a setting's check if the MySQL user lacks the privilege to read that setting.

This is not a warning, because such settings are seldom wrong and the relay works without reading them.
"""

_NO_BINLOG_RETENTION_WARNING: Final = "it deletes binary logs at once, so a short interruption causes a gap"
_LOG_REPLICA_UPDATES_OFF_WARNING: Final = (
    "as a replica it cannot be promoted, because its binary log lacks what it has applied"
)
_SETTINGS_PLACE_BY_PROVIDER: Final = {
    Provider.RDS: "its parameter group",
    Provider.AURORA: "its cluster's parameter group",
    Provider.AZURE: "its server parameters",
    Provider.CLOUD_SQL: "its database flags",
    Provider.ALIBABA: "its parameters",
    Provider.HEATWAVE: "the MySQL configuration of its DB system",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingCheckResult:
    """The result of checking one source setting for `kingbus source check`. If the value is acceptable, `problem` is
    empty and any `hint` is only a recommendation.
    """

    name: str
    value: str
    verdict: str = VERDICT_OK
    problem: str = ""
    hint: str = ""
    benefit: str = ""
    """What a recommendation gains. `hint` says so too, together with the statement."""
    wanted: Mapping[str, str] = field(default_factory=dict)
    """The `my.cnf` options that implement `hint`. Empty for a cloud provider's managed server, which has no
    such file.
    """


def check_source_settings(
    survey: SourceConfigurationReport, *, clock: float, own_id: int = 0, mode: str = GTID_MODE, flavor: str = ""
) -> list[SettingCheckResult]:
    """Run all checks of a source's settings, for a login that is allowed to replicate.

    `clock` is the local time at which the source reported its own time. `own_id` is the relay's server id, or 0 if not
    chosen yet. `flavor` is the expected server flavor, if any.
    """
    config = SourceConfig(mode=mode, flavor=flavor)
    known = RelaySourceState(config=config, choice=SourceChoice(address=survey.info.address), relay_server_id=own_id)
    # No relay is asked here, so its commands are not offered. The check's own hint names --mode.
    refused = dict(iter_settings_blocking_replication(replace(known, is_empty=False), survey.info))
    decision = decide_source_action(
        known, CandidateServerReport(address=survey.info.address, info=survey.info), SourceDecisionContext()
    )
    if decision.code == SourceDecisionCode.CUT_OFF:
        refused["replication_group"] = decision.cause
    return [
        replace(check, verdict=VERDICT_ERROR, problem=refused[check.name]) if check.name in refused else check
        for check in _run_setting_checks(survey, clock=clock, own_id=own_id, mode=mode)
    ]


def check_hourly_limits(limits: HourlyLimits | None) -> Iterator[SettingCheckResult]:
    """Check the hourly limits of the account with which the relay is to log in, if it has any."""
    if limits is None or not limits.values:
        return
    found = SettingCheckResult(name="hourly_limits", value=limits.describe(list(limits.values)))
    if low := limits.list_below(CLOSE_POLLING_NEEDS):
        light, close = (HourlyLimits(values=each).describe(low) for each in (LIGHT_POLLING_NEEDS, CLOSE_POLLING_NEEDS))
        hint = (
            f"The relay needs {light}, and with semi-sync, guards or several addresses {close}. "
            f"To remove the limit, at the primary: {format_lifting_statement(limits, low)}"
        )
        found = replace(found, hint=hint)
    if limits.list_below(LIGHT_POLLING_NEEDS):
        problem = "the relay would have to poll less often, and would notice changes at the source late or never"
        found = replace(found, verdict=VERDICT_WARNING, problem=problem)
    yield found


def _run_setting_checks(
    survey: SourceConfigurationReport, *, clock: float, own_id: int, mode: str
) -> Iterator[SettingCheckResult]:
    info = survey.info
    is_mariadb = info.flavor == MARIADB
    yield SettingCheckResult(name="version", value=info.version)
    yield SettingCheckResult(
        name="log_bin",
        value="ON" if info.has_binlog else "OFF",
        hint="" if info.has_binlog else _format_enable_binlog_hint(survey),
        wanted={} if info.has_binlog else _my_cnf_options_unless_managed(survey, log_bin="binlog"),
    )
    if is_mariadb:
        yield _check_gtid_strict_mode(survey)
    else:
        yield _check_gtid_mode(survey, mode)
        yield SettingCheckResult(name="server_uuid", value=info.server_uuid)
    yield _check_server_id(survey, own_id)
    if not info.has_binlog:
        return  # Skip the remaining checks, which all concern the binary log.
    yield from _check_replication_group_membership(survey)
    yield from _check_log_replica_updates(survey)
    yield from _check_binlog_format_and_filters(survey)
    yield _check_binlog_retention(survey)
    yield from _check_durability_settings(survey)
    yield _check_semi_sync_settings(survey, own_id)
    yield _check_tls_encryption(survey)
    yield _check_clock_skew(info, clock)


def _format_enable_binlog_hint(survey: SourceConfigurationReport) -> str:
    """Return advice on switching the binary log on. Cloud providers have no `log_bin` parameter, so each needs its own
    advice.
    """
    provider = survey.provider
    if provider is Provider.AURORA:
        return (
            f"{_format_set_variable_hint(survey, 'binlog_format', 'ROW')} Reboot the Aurora "
            "cluster, and use its writer endpoint as the source."
        )
    if provider is Provider.RDS:
        return "Switch on automated backups for the RDS instance, with a backup retention period above 0."
    if provider is Provider.CLOUD_SQL:
        return "gcloud sql instances patch NAME --enable-bin-log"
    return f"Set log_bin in {_name_start_options(survey)}, and restart the source."


def _check_gtid_mode(survey: SourceConfigurationReport, mode: str) -> SettingCheckResult:
    value = survey.info.gtid_mode.upper() or "OFF"
    if value != "ON" and mode == FILE_POSITION_MODE:
        needing = "An undo needs" if survey.provider else "Guards, promotions and undo need"
        hint = f"{needing} GTIDs; {SWITCH_GTIDS_ON_HINT}"
        return SettingCheckResult(name="gtid_mode", value=value, hint=hint)
    steps = (
        "Online, step by step: SET GLOBAL enforce_gtid_consistency = ON, then gtid_mode = OFF_PERMISSIVE, "
        "ON_PERMISSIVE and ON; and both in its configuration file. Or relay it without GTIDs: --mode position"
    )
    if place := _cloud_settings_location(survey):
        steps = (
            f"In {place}, step by step: enforce_gtid_consistency = ON, then gtid_mode = "
            "OFF_PERMISSIVE, ON_PERMISSIVE and ON. Or relay it without GTIDs: --mode position"
        )
    if value == "ON":
        return SettingCheckResult(name="gtid_mode", value=value)
    wanted = _my_cnf_options_unless_managed(survey, gtid_mode="ON", enforce_gtid_consistency="ON")
    return SettingCheckResult(name="gtid_mode", value=value, hint=steps, wanted=wanted)


def _check_gtid_strict_mode(survey: SourceConfigurationReport) -> SettingCheckResult:
    value = survey.variables.get("gtid_strict_mode", "")
    if value != "OFF":
        return SettingCheckResult(name="gtid_strict_mode", value=value)
    return SettingCheckResult(
        name="gtid_strict_mode",
        value=value,
        verdict=VERDICT_WARNING,
        problem="a write at a replica may reuse a GTID sequence number, and replicas with "
        "gtid_strict_mode=ON stop at that transaction",
        hint=_format_set_variable_hint(survey, "gtid_strict_mode", "ON"),
        wanted=_my_cnf_options_unless_managed(survey, gtid_strict_mode="ON"),
    )


def _check_server_id(survey: SourceConfigurationReport, own_id: int) -> SettingCheckResult:
    info = survey.info
    other = (survey.replicas or {}).get(own_id, "") if own_id else ""
    value = str(info.server_id)
    if info.server_id == 0:
        hint = "Set server_id in the source's configuration file, and restart the source."
        return SettingCheckResult(name="server_id", value=value, hint=hint)
    if info.server_id == own_id:
        return SettingCheckResult(name="server_id", value=value, hint="Choose another --server-id.")
    if other:
        return SettingCheckResult(
            name="server_id",
            value=value,
            verdict=VERDICT_WARNING,
            problem=f"the source's replica at {other} already uses the relay's server id {own_id}",
            hint="Unless that replica is this relay itself, choose another --server-id.",
        )
    is_unlisted = own_id and survey.replicas is None
    if is_unlisted and parse_server_version(info.version).keeps_dead_replica_entries:
        return SettingCheckResult(
            name="server_id",
            value=value,
            verdict=VERDICT_UNKNOWN,
            problem="the source's replicas were not listed, because SHOW SLAVE HOSTS can crash this version of MySQL",
            hint=f"Make sure that no replica has the relay's server id {own_id}.",
        )
    if is_unlisted:
        right = "REPLICATION MASTER ADMIN" if info.flavor == MARIADB else "REPLICATION SLAVE"
        return SettingCheckResult(
            name="server_id",
            value=value,
            verdict=VERDICT_UNKNOWN,
            problem="this user may not list the source's replicas, to check whether one has "
            f"the relay's server id {own_id}",
            hint=_format_missing_privilege_hint(survey, right),
        )
    return SettingCheckResult(name="server_id", value=value)


def _check_replication_group_membership(survey: SourceConfigurationReport) -> Iterator[SettingCheckResult]:
    info = survey.info
    name = "replication_group"
    if info.is_galera:
        yield SettingCheckResult(name=name, value="Galera")
    elif info.group is not None and (info.group.members or info.group.problem):
        yield SettingCheckResult(name=name, value=", ".join(info.group.members))
    elif info.group is not None and info.group.is_writable_outside_group:
        yield SettingCheckResult(
            name=name,
            value="stopped",
            verdict=VERDICT_WARNING,
            problem=f"{WRITES_OUTSIDE_GROUP_REASON}: the other group members never get those transactions",
            hint="Run START GROUP_REPLICATION on the server, unless it has left the group on purpose.",
        )
    elif info.group is None and survey.variables.get("group_replication_group_name"):
        yield SettingCheckResult(
            name=name,
            value="unknown",
            verdict=VERDICT_WARNING,
            problem="this user may not see the replication group's members, so the relay "
            "cannot follow them when the source fails",
            hint="GRANT SELECT ON performance_schema.replication_group_members TO this user",
        )


def _check_log_replica_updates(survey: SourceConfigurationReport) -> Iterator[SettingCheckResult]:
    """Check that `log_replica_updates` is ON if the server is itself a replica.

    MariaDB gets the warning even if it is not a replica yet. It may become one after a failover and could then not be
    promoted again, and changing the setting needs a restart.
    """
    name = next((each for each in LOG_REPLICA_UPDATES_NAMES if each in survey.variables), "")
    if not name:
        return
    value, problems = survey.variables[name], list(source_setting_warnings(survey.info))
    if value == "OFF" and survey.info.flavor == MARIADB:
        problems.append(_LOG_REPLICA_UPDATES_OFF_WARNING)
    if not problems:
        yield SettingCheckResult(name=name, value=value)
        return
    yield SettingCheckResult(
        name=name,
        value=value,
        verdict=VERDICT_WARNING,
        problem="; ".join(problems),
        hint=f"Set {name} = ON in {_name_start_options(survey)}, and restart the source.",
        wanted=_my_cnf_options_unless_managed(survey, **{name: "ON"}),
    )


_RECOMMENDED_BINLOG_VALUES: Final = {
    "binlog_format": ("ROW", "statements are relayed unchanged, but contain no rows for programs that need them"),
    "binlog_row_image": ("FULL", "rows lack the columns that did not change, which programs that read rows may need"),
    "binlog_checksum": ("CRC32", "damage between its disk and the relay is not detected"),
}
"""Maps each binlog variable to its recommended value, and to the consequence of any other value."""


def _check_binlog_format_and_filters(survey: SourceConfigurationReport) -> Iterator[SettingCheckResult]:
    """Check the source's `binlog_format`, `binlog_row_image`, `binlog_checksum`, `binlog_row_metadata` and binlog
    filters, and yield a result for each.
    """
    for name, (right, problem) in _RECOMMENDED_BINLOG_VALUES.items():
        yield from _check_variable_has_advised_value(survey, name, right, problem)
    yield from _check_binlog_row_metadata(survey)
    if survey.filters is None:
        yield SettingCheckResult(
            name="binlog_filters",
            value="",
            verdict=VERDICT_UNKNOWN,
            problem="this user lacks the privilege to see whether the source has binlog_do_db or binlog_ignore_db set",
            hint=_format_missing_privilege_hint(
                survey, "BINLOG MONITOR" if survey.info.flavor == MARIADB else "REPLICATION CLIENT"
            ),
        )
        return
    for name, databases in survey.filters.items():
        yield SettingCheckResult(
            name=name,
            value=databases,
            verdict=VERDICT_WARNING,
            problem="changes of some databases are not in the source's binary log, so replicas never get them",
            hint=f"Remove {name} from {_name_start_options(survey)}, and restart the source.",
        )


def _check_binlog_row_metadata(survey: SourceConfigurationReport) -> Iterator[SettingCheckResult]:
    """Check `binlog_row_metadata`, and recommend FULL so that `kingbus recover undo` can match columns by name. Another
    value causes no warning, because undoing a change usually works without the names.
    """
    name = "binlog_row_metadata"
    value = survey.variables.get(name, "").upper()
    if value == "FULL":
        yield SettingCheckResult(name=name, value=value)
    elif value:
        benefit = "With FULL, an undo can match the logged columns by name after an ALTER TABLE"
        hint = f"{benefit}: {_format_set_variable_hint(survey, name, 'FULL')}"
        wanted = _my_cnf_options_unless_managed(survey, **{name: "FULL"})
        yield SettingCheckResult(name=name, value=value, hint=hint, benefit=benefit, wanted=wanted)


def _check_binlog_retention(survey: SourceConfigurationReport) -> SettingCheckResult:
    name = "retention"
    provider, variables = survey.provider, survey.variables
    if provider in {Provider.RDS, Provider.AURORA} and survey.rds_binlog_retention_hours is None:
        return SettingCheckResult(
            name=name,
            value="unknown",
            verdict=VERDICT_WARNING,
            problem="the server looks like Amazon RDS, which by default deletes binary logs at once, and this user "
            "cannot read how long it keeps them",
            hint=f"As its administrator: {server_info.RDS_RETENTION_QUERY}. If that shows NULL or less than 24 hours: "
            + RDS_SET_RETENTION_SQL,
        )
    seconds = server_info.binlog_retention_seconds(
        survey.info.version, variables, survey.rds_binlog_retention_hours, address=survey.info.address
    )
    if provider and not seconds:
        return SettingCheckResult(
            name=name,
            value="unknown",
            verdict=VERDICT_WARNING,
            problem="the server does not show how long its provider keeps binary logs",
            hint=f"Unless you know that it is a day or more, {advise_longer_retention(provider)}.",
        )
    wanted: dict[str, str] = {}
    if survey.rds_binlog_retention_hours is not None:
        hint = RDS_SET_RETENTION_SQL
        if not survey.rds_binlog_retention_hours.isdecimal():
            is_aurora = seconds != server_info.BINLOG_RETENTION_DELETE_AT_ONCE
            return SettingCheckResult(
                name=name,
                value="binlog retention hours: NULL",
                verdict=VERDICT_WARNING if is_aurora else VERDICT_ERROR,
                problem="it usually deletes binary logs within a day" if is_aurora else _NO_BINLOG_RETENTION_WARNING,
                hint=hint,
            )
        setting = "binlog retention hours"
    else:
        setting, advised = "expire_logs_days", SUGGESTED_RETENTION_SECONDS // 86400
        if "binlog_expire_logs_seconds" in variables or provider is Provider.AZURE:
            setting, advised = "binlog_expire_logs_seconds", SUGGESTED_RETENTION_SECONDS
        hint = _format_set_variable_hint(survey, setting, str(advised))
        wanted = _my_cnf_options_unless_managed(survey, **{setting: str(advised)})
    if seconds == server_info.BINLOG_RETENTION_DELETE_AT_ONCE:
        return SettingCheckResult(
            name=name, value=f"{setting}: 0", verdict=VERDICT_ERROR, problem=_NO_BINLOG_RETENTION_WARNING, hint=hint
        )
    if not seconds:
        return SettingCheckResult(name=name, value="until purged (configured)")
    if seconds >= ADVISED_BINLOG_RETENTION_SECONDS_MIN:
        value = f"{_format_duration(seconds)} (configured)"
        return SettingCheckResult(name=name, value=value)
    return SettingCheckResult(
        name=name,
        value=_format_duration(seconds),
        verdict=VERDICT_WARNING,
        problem="if the relay is disconnected for longer than this, the source purges binlog "
        "files that the relay still needs",
        hint=hint,
        wanted=wanted,
    )


def _check_durability_settings(survey: SourceConfigurationReport) -> Iterator[SettingCheckResult]:
    problem = "if its machine crashes, it may lose transactions that replicas already have"
    for name in ("sync_binlog", "innodb_flush_log_at_trx_commit"):
        yield from _check_variable_has_advised_value(survey, name, "1", problem)


def _check_semi_sync_settings(survey: SourceConfigurationReport, own_id: int) -> SettingCheckResult:
    """Check whether the server's semi-sync settings guarantee that every completed commit has reached the relay,
    assuming that the relay acknowledges transactions (`--semi-sync`).
    """
    name, semi_sync = "semi_sync", survey.semi_sync
    if semi_sync is None or not semi_sync.is_enabled:
        return SettingCheckResult(
            name=name,
            value="not installed" if semi_sync is None else "OFF",
            hint=""
            if survey.provider
            else "After `kingbus source semi-sync on`, a dying source loses no confirmed commit.",
        )

    are_relays = [each == own_id or each in _RELAY_SERVER_ID_RANGE for each in survey.replicas or {}]
    # Without the list of replicas, one semi-sync client may well be the relay.
    is_unsure = survey.replicas is None and semi_sync.clients > 0
    has_relay = any(are_relays) or is_unsure
    # Prepare a warning against repointing the source's replicas to the relay too early, if any replica other than the
    # relay may be the one that sends semi-sync acknowledgements. The source does not say which replicas do.
    moving = BEFORE_MOVING_REPLICA_ADVICE if semi_sync.clients and are_relays != [True] else ""

    def warning(value: str, problem: str, hint: str) -> SettingCheckResult:
        problem = f"{problem}. {moving}" if moving else problem
        return SettingCheckResult(name=name, value=value, verdict=VERDICT_WARNING, problem=problem, hint=hint)

    broken = find_unacknowledged_commits_problem(survey.info.address, semi_sync, others=semi_sync.clients - has_relay)
    if broken is not None:
        return warning("ON", broken.text, remove_backticks(broken.advice))
    if found := list(iter_unsafe_semi_sync_settings(semi_sync, is_in_group=bool(survey.info.group_name))):
        return warning(
            ", ".join(["ON", *(loophole.display_value for loophole in found)]),
            "; ".join(loophole.effect_description for loophole in found),
            "; ".join(
                _format_set_variable_hint(survey, semi_sync.variable_name_for(loophole.setting), loophole.safe_value)
                for loophole in found
            ),
        )
    if is_unsure:
        problem = "the replicas could not be listed, so the semi-sync replica may not be the relay"
        return SettingCheckResult(name=name, value="ON", verdict=VERDICT_UNKNOWN, problem=problem, hint=moving)
    return SettingCheckResult(name=name, value="ON", hint=moving)


def _check_tls_encryption(survey: SourceConfigurationReport) -> SettingCheckResult:
    if survey.tls_version or Address.parse(survey.info.address).is_loopback:
        return SettingCheckResult(name="tls", value=survey.tls_version or "off")
    return SettingCheckResult(
        name="tls",
        value="off",
        verdict=VERDICT_WARNING,
        problem="the source's data is sent unencrypted",
        hint="Give the source a certificate (ssl_cert, ssl_key), and do not use --tls disabled.",
    )


def _check_clock_skew(info: SourceInfo, clock: float) -> SettingCheckResult:
    difference = clock_difference(info, clock)
    value = f"{difference:+.0f} s" if abs(difference) >= 1 else "0 s"
    if abs(difference) <= CLOCK_SKEW_SECONDS_MAX:
        return SettingCheckResult(name="clock", value=value)
    way = "ahead of" if difference > 0 else "behind"
    return SettingCheckResult(
        name="clock",
        value=value,
        verdict=VERDICT_WARNING,
        problem=f"the source's time is off: its clock is {abs(difference):.0f} s {way} this "
        "machine's, so the reported replication lag is wrong",
        hint="Synchronise both with a time server.",
    )


def _check_variable_has_advised_value(
    survey: SourceConfigurationReport, name: str, right: str, problem: str
) -> Iterator[SettingCheckResult]:
    """Yield the result of checking one server variable: OK if it has the recommended value `right`, and otherwise a
    warning with the text `problem`. Yield nothing if the server lacks the variable.
    """
    value = survey.variables.get(name, "").upper()
    if value == right:
        yield SettingCheckResult(name=name, value=value)
    elif value:
        yield SettingCheckResult(
            name=name,
            value=value,
            verdict=VERDICT_WARNING,
            problem=problem,
            hint=_format_set_variable_hint(survey, name, right),
            wanted=_my_cnf_options_unless_managed(survey, **{name: right}),
        )


def _name_start_options(survey: SourceConfigurationReport) -> str:
    return _cloud_settings_location(survey) or "the source's configuration file"


def _format_missing_privilege_hint(survey: SourceConfigurationReport, privilege: str) -> str:
    if survey.provider:
        return f"Repeat the check as an administrator, or as another user with {privilege}."
    grant = f"GRANT {privilege} ON *.* TO this user"
    return f"Repeat the check as an administrator, or run in a session of its own: SET sql_log_bin = 0; {grant}"


def _format_set_variable_hint(survey: SourceConfigurationReport, name: str, value: str) -> str:
    """Return advice on how to set a variable permanently at this server."""
    if place := _cloud_settings_location(survey):
        return f"Set {name} = {value} in {place}."
    if parse_server_version(survey.info.version).is_mysql_at_least(8):
        return f"SET PERSIST {name} = {value}"
    return f"SET GLOBAL {name} = {value}, and the same in its configuration file"


def _my_cnf_options_unless_managed(survey: SourceConfigurationReport, **options: str) -> dict[str, str]:
    """Return the given my.cnf options as the fix for a check, or none for a cloud provider's managed server, which has
    no such file.
    """
    return {} if _cloud_settings_location(survey) else options


def _cloud_settings_location(survey: SourceConfigurationReport) -> str:
    """Return where a cloud provider's managed server is configured, since nobody may SET GLOBAL there. Return "" for
    any other server.
    """
    provider = survey.provider
    return _SETTINGS_PLACE_BY_PROVIDER[provider] if provider else ""


def _format_duration(seconds: float) -> str:
    if seconds < 86400:
        return f"{seconds / 3600:.3g} hours"
    return f"{seconds / 86400:.3g} days"
