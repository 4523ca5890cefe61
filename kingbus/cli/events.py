"""Implements `kingbus events`, which prints the cluster's history of notable events, such as leader changes and
failovers, and `kingbus audit`, which prints the log of administrative actions on the cluster.
"""

import json
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated

import typer

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.base.api_types import JournalData
from kingbus.base.problems import SELF_REMOVAL_AUDIT_TEXT
from kingbus.cli.common import option_values
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, JsonOutputOption, TokenFileOption
from kingbus.cli.common.output import print_prose, print_stderr, print_stdout, show_json, show_table

FOLLOW_POLL_SECONDS = 1.0

_AUDIT_TABLE_COLUMNS = {
    "time": "TIME",
    "who": "WHO",
    "address": "FROM",
    "node": "NODE",
    "action": "ACTION",
    "body": "WITH",
    "result": "RESULT",
}


def audit(
    limit: Annotated[
        int,
        typer.Option(
            "--limit", parser=option_values.parse_positive_count, help="Show this many of the newest audit log entries."
        ),
    ] = 50,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Show the audit log: who changed what and from where, and what was refused. The newest line is last."""
    with create_admin_client(admin, token_file) as api:
        lines = api.get_audit(limit=limit)
    if as_json:
        show_json(lines)
        return
    show_table([{**line, "result": _format_result_column(line["refusal"])} for line in lines], _AUDIT_TABLE_COLUMNS)


def _format_result_column(refusal: str) -> str:
    """Format the RESULT column of `kingbus audit`: "done", or the reason why the action was refused. A reason gets the
    prefix "failed", because a text such as "n3 was removed from the cluster" could otherwise be read as a success.
    """
    if not refusal:
        return "done"
    return refusal if refusal == SELF_REMOVAL_AUDIT_TEXT else f"failed: {refusal}"


def events(
    limit: Annotated[
        int, typer.Option("--limit", parser=option_values.parse_positive_count, help="Number of newest events.")
    ] = 50,
    follow: Annotated[bool, typer.Option("--follow", help="Keep printing new events, until Ctrl-C.")] = False,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Show the cluster's recent history: leader, member and source changes, failovers, replicas, purges and warnings.

    The newest event comes last.

    With --json and --follow, each event is a JSON object on its own line.
    """
    with create_admin_client(admin, token_file) as api:
        found = api.get_events(limit=limit)
        if not follow:
            if as_json:
                show_json(found)
            else:
                _print_events(found)
            return
        with suppress(KeyboardInterrupt):
            _follow_new_events(api, found, as_json=as_json)


def _follow_new_events(api: AdminClient, found: Sequence[JournalData], *, as_json: bool) -> None:
    """Print the given events, then poll for new events and print them until interrupted. Keep trying if the node does
    not answer.
    """
    last, problem = 0, ""
    while True:
        if as_json:
            for each in found:
                print_stdout(json.dumps(each))
        else:
            _print_events(found)
        last = max([last, *(each["id"] for each in found)])
        time.sleep(FOLLOW_POLL_SECONDS)
        found, problem = _fetch_new_events(api, last, problem)


def _fetch_new_events(api: AdminClient, last: int, problem: str) -> tuple[list[JournalData], str]:
    """For `kingbus events --follow`, fetch the cluster events with an id above `last`. Return the events and an error
    text, which is "" on success.

    If the node does not answer, the error is printed, unless it equals `problem`, the error of the previous poll.
    """
    try:
        return api.get_events(after=last), ""
    except AdminApiError as error:
        if error.status:
            raise
        if str(error) != problem:
            print_stderr(f"kingbus: {error.explain()}")
        return [], str(error)


def _print_events(found: Sequence[JournalData]) -> None:
    for each in found:
        end = {"over": "(over) ", "obsolete": "(no longer applies) "}.get(each["state"], "")
        text = each["text"].removeprefix(f"{each['kind']} ")
        print_prose(f"{each['time']}  {each['kind']:<8}{end}{text}")
