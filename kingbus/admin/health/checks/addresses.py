"""Puts the addresses of recorded database servers into advice, and names the candidates whose rows were never compared.
The latter is a note of `doctor`, and no problem. This module does no I/O.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from kingbus.admin.health.checks.finding import Finding, quote_command
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.status_rows import receiver_status_by_channel
from kingbus.admin.health.table import is_managed, pick_remedy
from kingbus.base.api_types import InstanceData, SyncerStatusData
from kingbus.base.problems import Need
from kingbus.base.texts import (
    add_channel_option_to_commands,
    format_instance_verify_command,
    format_promotion_command,
    quote_shell_word,
)
from kingbus.mysql.protocol.versions import parse_server_version

_USABLE_VERDICTS: Final = ("ready", "behind", "unchecked")
"""From best to worst. Without a guard a sound replica is `unchecked`; the promotion checks it."""

_NEVER_COMPARED: Final = "this candidate's rows were never compared with the source's, and can differ under equal GTIDs"


def best_candidate(source: SyncerStatusData) -> str:
    """Return the address of the replica to promote by hand, or "" if none is known to be sound."""
    if source.get("by_position") or is_managed(source):
        return ""
    failover = source.get("failover")
    chosen = failover["candidate"] if failover else None

    def rank(row: InstanceData) -> tuple[object, ...]:
        return (
            row["address"] != chosen,
            _USABLE_VERDICTS.index(row.get("verdict", "unchecked")),
            row.get("missing_transactions", 0),
            row.get("unknown_to_proxies", 0),
            -row.get("priority", 0),
            # A newer server cannot be the source of older ones.
            parse_server_version(row.get("version") or "").series,
        )

    rows = [row for row in source.get("instances") or () if _may_take_over(row)]
    return min(rows, key=rank)["address"] if rows else ""


def _may_take_over(row: InstanceData) -> bool:
    return (
        row["role"] == "replica"
        and row["may_promote"]
        and bool(row.get("version"))
        and row.get("verdict", "unchecked") in _USABLE_VERDICTS
        # The command sends the operator's password there.
        and row.get("is_approved", True)
        and not (row["lacks"] or row.get("suspect") or row.get("is_unexamined") or row["held"])
    )


def fill_addresses(found: Finding, source: SyncerStatusData) -> Finding:
    """Choose the table's advice that fits the source, and fill in the addresses of the source and its successor."""
    kind = found.kind
    # Whether commits are safe counts only in the next step, which people are shown.
    other = pick_remedy(kind.remedies, source, Need.SAFE_COMMITS)
    if other and other != kind.remedies[0]:
        # A text that is not the table's was made for this source already.
        has_table_advice = found.advice == (kind.advice or quote_command(kind.action))
        found = replace(
            found,
            action=other.action if found.action == kind.action else found.action,
            advice=(other.advice or quote_command(other.action)) if has_table_advice else found.advice,
        )
    address = quote_shell_word(source.get("current_addr") or source.get("mysql_addr") or "SOURCE")
    advice = found.advice.replace("--from SOURCE", f"--from {address}")
    if found.kind.names_candidate and (candidate := best_candidate(source)):
        advice = advice.replace(format_promotion_command("HOST:PORT"), format_promotion_command(candidate))
    return replace(found, advice=advice)


def list_uncompared_candidates(report: ClusterHealthReport) -> Iterator[tuple[str, str]]:
    """Yield the subject and the text of each note. A suspect server gets none, because it has a problem."""
    for channel, source in receiver_status_by_channel(report).items():
        for row in () if is_managed(source) else source.get("instances") or ():
            is_candidate = row["role"] == "replica" and row["may_promote"] and not row["lacks"]
            if is_candidate and not row.get("verified_at"):
                command = add_channel_option_to_commands(format_instance_verify_command(row["address"]), channel)
                yield f"rows of {row['address']}", f"{_NEVER_COMPARED}. To compare them, reading every table: {command}"
