"""Implements `kingbus audit`, which prints the log of administrative actions on the cluster."""

from typing import Annotated

import typer

from kingbus.base.problems import SELF_REMOVAL_AUDIT_TEXT
from kingbus.cli.common import option_values
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, JsonOutputOption, TokenFileOption
from kingbus.cli.common.output import show_json, show_table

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
