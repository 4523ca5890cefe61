"""`kingbus audit`: the audit log."""

from typing import Annotated

import typer

from kingbus.cli.common import (
    DEFAULT_ADMIN_URL,
    Admin,
    Json,
    TokenFile,
    client,
    show_json,
    show_table,
)

_COLUMNS = {
    "time": "TIME",
    "who": "WHO",
    "address": "FROM",
    "node": "NODE",
    "action": "ACTION",
    "body": "WITH",
    "result": "RESULT",
}


def audit(
    limit: Annotated[int, typer.Option("--limit", min=1, help="Number of newest lines.")] = 50,
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
    as_json: Json = False,
) -> None:
    """Show who changed what, from where, and what was refused, newest last."""
    with client(admin, token_file) as api:
        lines = api.ask("GET", f"/audit?limit={limit}")
    if as_json:
        show_json(lines)
        return
    for line in lines:
        line["result"] = _result(line["refusal"])
    show_table(lines, _COLUMNS)


def _result(refusal: str) -> str:
    """A reason alone, such as "n3 was removed from the cluster", could be read as a success."""
    if not refusal:
        return "done"
    return refusal if refusal.startswith("started;") else f"failed: {refusal}"
