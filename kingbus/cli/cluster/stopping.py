"""`kingbus cluster upgrade-check` shows which members can be stopped now for an upgrade, and `await-stop` waits until a
node may stop without taking the cluster's majority.
"""

import random
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Annotated, Any, Final

import httpx
import typer

from kingbus import __version__
from kingbus.admin.api.client import AdminApiError, AdminClient, NodeWaitingError, NoReplyError
from kingbus.admin.health.source_effects import find_refused_login_problem
from kingbus.admin.health.stoppable import (
    MemberUpgradeState,
    build_upgrade_table_rows,
    describe_member,
    mark_lagging_members,
)
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.units import format_size
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.option_values import parse_duration_option
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, JsonOutputOption, TokenFileOption
from kingbus.cli.common.outcomes import ExitCode
from kingbus.cli.common.output import print_stderr, print_stdout, show_json, show_table

_UPGRADE_TABLE_COLUMNS = {
    "name": "MEMBER",
    "role": "ROLE",
    "version": "VERSION",
    "log_version": "LOG VERSION",
    "lacks": "BEHIND",
    "stop_now": "STOP NOW",
}

SILENCE_SECONDS_MAX: Final = 30.0
"""A node that accepts connections and gives no answer for this long serves nobody."""
_PAUSE_SECONDS: Final = (0.5, 1.0)
"""The pauses are random, so that two nodes which have tried at the same moment do not meet again."""


def upgrade_check(
    admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None, as_json: JsonOutputOption = False
) -> None:
    """Show which members can be stopped now, one at a time, without stopping the cluster.

    Exits with 1 if any member cannot be stopped.
    """
    from kingbus.cluster.node.lag import CAUGHT_UP_LAG_THRESHOLD_SECONDS

    members = _fetch_member_states(admin, token_file)
    if len({each.applied_index for each in members} - {None}) > 1:
        # The members' applied Raft indexes differ. Sample again after a pause to find the members that really lag.
        time.sleep(CAUGHT_UP_LAG_THRESHOLD_SECONDS)
        members = mark_lagging_members(members, _fetch_member_states(admin, token_file))
    has_leader = any(each.role == "leader" for each in members)
    refusal = _find_source_login_refusal(admin, token_file) if has_leader else None
    warnings = [] if refusal is None else [". ".join(refusal)]
    rows = build_upgrade_table_rows(members, can_reconnect=refusal is None)
    ready = all(row["can_stop"] for row in rows)
    if as_json:
        show_json({"ready": ready, "program": __version__, "members": rows, "warnings": warnings})
    else:
        print_stdout(summarize_stoppable_members(rows))
        print_stdout("")
        show_table(
            [row | {"lacks": _format_lag(row), "stop_now": _format_can_stop_column(row)} for row in rows],
            _UPGRADE_TABLE_COLUMNS,
        )
        if note := explain_mixed_log_versions(members):
            print_stdout("", note)
        for warning in warnings:
            print_stdout("", f"Warning: {warning}")
    if not ready:
        raise typer.Exit(ExitCode.FAILED)


def _fetch_member_states(admin: str, token_file: Path | None) -> list[MemberUpgradeState]:
    """Fetch each cluster member's role, version and applied Raft index."""
    with create_admin_client(admin, token_file) as api:
        known = api.get_cluster()
        statuses = {each["Id"]: each for each in api.get_cluster_status()["members"]}
    return [describe_member(member, statuses.get(member["Id"])) for member in known]


def _find_source_login_refusal(admin: str, token_file: Path | None) -> tuple[str, str] | None:
    """Check whether replication would resume after stopping the Raft leader. If the source would refuse a new login,
    for example because its password has changed, return (problem, advice); otherwise return None.
    """
    with create_admin_client(admin, token_file) as api:
        channels = ["", *(each["name"] for each in api.get_channels() if each["name"])]
        for channel in channels:
            # Skip the check of the source login if the status request fails, as it does when the channel has no source
            # or the cluster has no leader. A missing leader is reported elsewhere in the output.
            with suppress(KingbusError):
                if refusal := find_refused_login_problem(api.get_binlog_syncer_status(channel=channel)):
                    return refusal
    return None


def _format_lag(row: Mapping[str, Any]) -> str | None:
    if not row["behind"]:
        return None if row["behind"] is None else "0"
    if not row["behind_bytes"]:
        return f"{row['behind']} {'entry' if row['behind'] == 1 else 'entries'}"
    return f"{format_size(row['behind_bytes'])}, {row['behind_seconds']} s"


def _format_can_stop_column(row: Mapping[str, Any]) -> str:
    if not row["can_stop"]:
        return f"no: {row['reason']}"
    return "yes" if row["behind"] is not None else "it does not answer"


def summarize_stoppable_members(rows: Sequence[Mapping[str, Any]]) -> str:
    """Return the headline of `kingbus cluster upgrade-check`: one sentence that says which members can be stopped now
    without stopping the cluster.
    """
    able = [
        row["name"] if row["behind"] is not None else f"{row['name']} (which does not answer)"
        for row in rows
        if row["can_stop"]
    ]
    if len(able) == len(rows):
        return f"Each member can be stopped now, one at a time: {', '.join(able)}"
    if able:
        return f"Only {', '.join(able)} can be stopped now"
    return "No member can be stopped now without stopping the cluster"


def explain_mixed_log_versions(members: Sequence[MemberUpgradeState]) -> str:
    """Explain what it means for a rolling upgrade that the cluster members support different versions of the Raft log
    format. Return "" if all members support the same version.
    """
    versions = {each.raft_log_format_version for each in members if each.raft_log_format_version}
    if len(versions) < 2:
        return ""
    oldest = [each.name for each in members if each.raft_log_format_version == min(versions)]
    who = f"{', '.join(oldest)} {'is' if len(oldest) == 1 else 'are'}"
    return (
        f"Until {who} upgraded, the cluster writes only what log version {min(versions)} "
        "supports, so the upgraded members can still be downgraded."
    )


def await_stop(
    timeout: Annotated[str, typer.Option(help="Exit with 1 if the node has had no turn for this long.")] = "30d",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Wait until the node may stop without taking the majority. It stops nothing.

    Nodes get their turns one at a time. A node that is not serving anyway may stop at once, and so may all nodes if
    every running voter waits. In Kubernetes, this is the pods' preStop hook.
    """
    seconds = parse_duration_option("--timeout", timeout)
    with create_admin_client(admin, token_file, asks_others=False) as api:
        print_stdout(f"the node may stop: {_wait_for_turn(api, seconds)}")


def _wait_for_turn(api: AdminClient, seconds: float) -> str:
    """Return why the node may stop."""
    began = answered_at = time.monotonic()
    obstacle = ""
    while True:
        try:
            turn = api.post_cluster_stop_turn(seconds=SILENCE_SECONDS_MAX)
        except NodeWaitingError:
            return "it waits on an empty data directory"
        except AdminApiError as error:
            if not isinstance(error, NoReplyError) and error.status != HTTPStatus.SERVICE_UNAVAILABLE:
                raise
            # A starved node can be too slow even for the handshake, and still be needed for the majority.
            if isinstance(error.__cause__, httpx.ConnectError) or time.monotonic() - answered_at >= SILENCE_SECONDS_MAX:
                return f"it does not answer: {error}"
            turn = {"may_stop": False, "reason": "the node has not answered"}
        else:
            answered_at = time.monotonic()
        if turn["may_stop"]:
            return turn["reason"]
        if time.monotonic() - began >= seconds:
            raise KingbusError(
                f"the node has had no turn to stop within {seconds:g} s: {turn['reason']}",
                hint="`kingbus status` says what the other members need",
            )
        if obstacle != turn["reason"]:
            obstacle = turn["reason"]
            print_stderr(f"waiting: {obstacle}")
        time.sleep(random.SystemRandom().uniform(*_PAUSE_SECONDS))
