"""Applies the rules of `doctor` to a site without a relay, and writes the lines that each server lacks.

This module does no I/O. Lines that keep a restarted server closed are kept apart from the others, because only a guard
would open it again.

The primary of a relay-only site is asked for nothing that the relay does not need.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT
from kingbus.base.texts import escape_to_one_line
from kingbus.failover.readiness.server_rules import (
    ServerFixes,
    collect_server_fixes,
    list_unmet_requirements_before_setup,
)
from kingbus.failover.readiness.shortfalls import CheckedFeature, UnmetRequirement
from kingbus.mysql.servers.behaviour.differences import find_differences
from kingbus.mysql.servers.semi_sync import LOSSLESS_SEMI_SYNC_SETTINGS, build_uninstalled_semi_sync_state
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.relay.source.advice import VERDICT_WARNING
from kingbus.setup.folder.site import SetupError
from kingbus.setup.prepare.survey import Server
from kingbus.setup.prepare.topology import names_of

_NEED_A_GUARD: Final = frozenset({"read_only", "event_scheduler"})
RELAY_ONLY_HINT: Final = "for a site that is only a relay, give `kingbus setup prepare` the option --until relay"
GTID_OPTIONS: Final = frozenset({"gtid_mode", "enforce_gtid_consistency"})
_WITH_A_BINLOG: Final = {
    "binlog_format": "ROW",
    "binlog_row_image": "FULL",
    "binlog_row_metadata": "FULL",
    "binlog_checksum": "CRC32",
    "sync_binlog": "1",
    "innodb_flush_log_at_trx_commit": "1",
}
_FOR_CONNECTORS: Final = {"binlog_format": "ROW", "binlog_row_image": "FULL"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Needs:
    """What one server lacks: lines for `before` and `after` the set-up, and `other` things."""

    server: Server
    is_primary: bool
    before: Sequence[UnmetRequirement]
    after: Sequence[UnmetRequirement]
    other: Sequence[UnmetRequirement]
    is_empty: bool = False
    """Whether it awaits its copy of the data, and so can be restarted at any time."""

    @property
    def options(self) -> dict[str, str]:
        return {name: value for each in self.before for name, value in each.my_cnf_options.items()}

    @property
    def required(self) -> list[UnmetRequirement]:
        """The lines without which `apply` refuses the server. A replica that is never promoted needs only GTIDs."""
        may_lead = self.is_primary or self.is_empty or self.server.applies_all_at_once
        return [each for each in _blocking(self.before) if may_lead or GTID_OPTIONS & each.my_cnf_options.keys()]

    def fixes(self, shortfalls: Sequence[UnmetRequirement]) -> ServerFixes:
        return collect_server_fixes(self.server.inspection, shortfalls)

    def before_cnf(self) -> str:
        title = f"For the my.cnf of {self.server.address}, before `kingbus setup apply`."
        if not self.is_empty and any(GTID_OPTIONS & each.my_cnf_options.keys() for each in self.before):
            title += "\n# First switch GTIDs on at all running servers, or replication stops."
        return _format_cnf(title, self.before)

    def after_cnf(self) -> str:
        return _format_cnf(
            f"For the my.cnf of {self.server.address}, once automatic failover is ready.\n"
            "# They need no restart. Without a guard, a restarted primary would stay read-only.",
            self.after,
        )


def assess(primary: Server, replicas: Sequence[Server]) -> list[Needs]:
    """List each server's needs, the primary's last. Raises SetupError if lines are not enough."""
    ours = names_of([primary, *replicas])
    found = [assess_server(each, primary, ours) for each in (*replicas, primary)]
    for needs in found:
        if lacked := [each for each in _blocking(needs.other) if each.missing_privileges]:
            if needs.server.inspection.is_managed:
                text = f"{needs.server.address} is a managed server, whose provider alone can fail it over"
                raise SetupError(text, hint=RELAY_ONLY_HINT)
            raise SetupError(
                f"at {needs.server.address}, {lacked[0].text}",
                hint=f"{RELAY_ONLY_HINT}. For automatic failover, use an administrator for --as, or run there: "
                + "; ".join(needs.fixes(lacked).statements),
            )
    for each in _blocking(found[-1].other):
        raise SetupError(f"{primary.address} cannot be the source: {each.text}", hint=each.action)
    obstacles = [_blocking(needs.other) for needs in found[:-1]]
    if obstacles and all(obstacles):
        raise SetupError(
            "no replica could be promoted: " + "; ".join(each[0].text for each in obstacles),
            hint="remove the cause at one of them, or name another replica too",
        )
    return found


def list_notes(found: Sequence[Needs]) -> Iterator[str]:
    if len(found) == 1:
        yield "automatic failover needs a replica; without one, use `apply --until semi-sync`"
    for needs in found:
        address, grants = needs.server.address, needs.server.facts.grants
        if not (needs.server.may_grant and grants.has_privilege("CREATE USER")):
            yield (
                f"{address}: `apply` needs a login with CREATE USER and GRANT OPTION, which "
                f"{grants.account} does not show"
            )
        for each in needs.other:
            effect = " could not be promoted" if _blocking([each]) else ""
            yield f"{address}{effect}: {each.text}"


def assess_server(server: Server, primary: Server, ours: frozenset[str]) -> Needs:
    is_primary = server is primary
    unmet = list_unmet_requirements_before_setup(server.inspection, ours, is_source=is_primary)
    if any("log_bin" in each.my_cnf_options for each in unmet):
        unmet.append(_new_binlog_settings(server, primary))
    after = [each for each in unmet if _NEED_A_GUARD & each.my_cnf_options.keys()]
    return Needs(
        server=server,
        is_primary=is_primary,
        before=[each for each in unmet if each.my_cnf_options and each not in after],
        after=[*after, *_list_semi_sync_at_start(server)],
        other=[each for each in unmet if not each.my_cnf_options],
    )


def assess_empty(server: Server, primary: Server, *, server_id: int) -> Needs:
    """List the lines that a server lacks before it gets a copy of the data."""
    needs = assess_server(server, primary, frozenset())
    before = list(needs.before)
    if server_id != server.facts.server_id:
        text, options = "each server needs an id of its own", {"server_id": str(server_id)}
        before.append(UnmetRequirement(feature=CheckedFeature.RELAY, text=text, my_cnf_options=options))
    found = find_differences(primary.behaviour, server.behaviour) if primary.behaviour and server.behaviour else []
    if differing := {name: value for each in found if each.suits_empty_server for name, value in each.options.items()}:
        before.append(
            UnmetRequirement(
                feature=CheckedFeature.FAILOVER,
                text="applications expect the primary's values",
                is_only_recommendation=True,
                my_cnf_options=differing,
            )
        )
    if primary.inspection.enabled_events:
        before.append(
            UnmetRequirement(
                feature=CheckedFeature.FAILOVER,
                text="a copy would run the primary's scheduled events",
                is_only_recommendation=not server.facts.runs_events,
                my_cnf_options={"event_scheduler": "OFF"},
            )
        )
    return replace(needs, before=before, other=(), is_empty=True)


def _new_binlog_settings(server: Server, primary: Server) -> UnmetRequirement:
    """List what `doctor` would ask for only once the binary log is on, to save a restart."""
    has = server.variables
    options = {name: want for name, want in _WITH_A_BINLOG.items() if has.get(name, want) != want}
    if server.facts.unlogged:
        options[server.facts.unlogged] = "ON"
    if primary.variables.get("log_bin_trust_function_creators") == "ON":
        # With a binary log, a replica would stop at functions that the primary accepts.
        options["log_bin_trust_function_creators"] = "ON"
    if not server.retention_seconds:
        if "binlog_expire_logs_seconds" in has:
            options["binlog_expire_logs_seconds"] = str(7 * 86400)
        else:
            options["expire_logs_days"] = "7"
    return UnmetRequirement(
        feature=CheckedFeature.FAILOVER,
        text="the new binary log must be complete and durable, and must not fill the disk",
        my_cnf_options={"log_bin": "binlog", **options},
    )


def _list_semi_sync_at_start(server: Server) -> list[UnmetRequirement]:
    """List semi-sync's lines for every role, unless kingbus can persist them with each change of role."""
    facts = server.facts
    if facts.dialect.supports_set_persist:
        return []
    own = facts.semi_sync or build_uninstalled_semi_sync_state(facts.dialect)
    # MySQL's plugin may not be installed yet.
    prefix = "" if facts.dialect.is_mariadb and facts.semi_sync else "loose_"
    # Whether it starts switched on stays the operator's choice: that protects a primary, but stalls a replica.
    wanted = {name: LOSSLESS_SEMI_SYNC_SETTINGS[name] for name in ("wait_point", "timeout")}
    return [
        UnmetRequirement(
            feature=CheckedFeature.SEMI_SYNC,
            text="semi-sync must lose no commit; a guard switches it on before it makes a primary writable",
            is_only_recommendation=True,
            my_cnf_options={prefix + own.variable_name_for(name): value for name, value in wanted.items()},
        )
    ]


def _blocking(shortfalls: Sequence[UnmetRequirement]) -> list[UnmetRequirement]:
    """Select what stands in the way of automatic failover, which does not need an undo."""
    return [each for each in shortfalls if not each.is_only_recommendation and each.feature is not CheckedFeature.UNDO]


def _format_cnf(title: str, shortfalls: Sequence[UnmetRequirement]) -> str:
    # The file may be appended to one whose last line has no end.
    lines = ["", f"# {title}", "# These lines replace any that set the same options.", "[mysqld]"]
    for each in shortfalls:
        options = [f"{name} = {value}" for name, value in each.my_cnf_options.items()]
        if new := [line for line in options if line not in lines]:
            lines += [f"# {escape_to_one_line(each.text)}", *new]
    return "".join(f"{line}\n" for line in lines)


def require_source(server: Server) -> None:
    for each in _list_unmet(server):
        if not each.is_only_recommendation:
            raise SetupError(f"{server.address} cannot be the source: {each.text}", hint=_advise(each))


def require_account_changes(server: Server) -> None:
    """Require that the operator can change the relay's account there, with statements that are logged."""
    facts, by_hand = server.facts, "or set the relay up by hand: docs/operating/one-node.md"
    if facts.dialect.version < ((10, 2) if facts.dialect.is_mariadb else (5, 7)):
        raise SetupError(f"{server.address} is too old for the set-up", hint=f"upgrade it, {by_hand}")
    if not facts.is_writable:
        raise SetupError(
            f"{server.address} is read-only, so the relay's account cannot be changed there",
            hint=f"name the primary, {by_hand}",
        )
    lacked = [name for name in ("CREATE USER", "SELECT", "REPLICATION SLAVE") if not facts.grants.has_privilege(name)]
    if lacked := lacked + ([] if server.may_grant else ["GRANT OPTION"]):
        raise SetupError(
            f"{facts.grants.account} cannot manage the relay's account at {server.address}, because it lacks "
            + ", ".join(lacked),
            hint="give --as the administrator that the provider has created, or one with these privileges on *.*",
        )


def list_relay_notes(server: Server) -> Iterator[str]:
    # A primary may replicate too, as during a migration, so this is no reason to refuse.
    if sources := ", ".join(link.address for link in server.facts.links if not link.is_stopped):
        yield (
            f"{server.address} replicates from {sources}. If it is a read replica, prepare the site with the primary's "
            "address instead: an account that is created at a replica is a transaction that its primary lacks"
        )
    if server.mode == FILE_POSITION_MODE:
        yield (
            f"{server.address} has no GTIDs, so readers keep a file and a position. After a change of primary, the "
            "relay may need you to name its place there. Undo, recoveries and automatic failover need GTIDs; "
            f"{SWITCH_GTIDS_ON_HINT}"
        )
    for each in _list_unmet(server):
        yield f"{server.address}: {each.text}" + (f" ({advice})" if (advice := _advise(each)) else "")
    for check in server.inspection.checks:
        if check.name in _FOR_CONNECTORS and check.verdict == VERDICT_WARNING:
            wanted = _FOR_CONNECTORS[check.name]
            yield (
                f"{server.address}: {check.name} is {check.value}, but connectors need {wanted}, or they miss data "
                f"without an error ({check.hint}). Open sessions keep the old value, so then reconnect the applications"
            )


def _list_unmet(server: Server) -> list[UnmetRequirement]:
    unmet = list_unmet_requirements_before_setup(server.inspection, frozenset(), is_source=True)
    return [each for each in unmet if each.feature is CheckedFeature.RELAY]


def _advise(unmet: UnmetRequirement) -> str:
    lines = ", ".join(f"{name} = {value}" for name, value in unmet.my_cnf_options.items())
    return unmet.action or (lines and f"in the server's settings: {lines}")
