"""`kingbus key ...` and `kingbus ca ...`: new keys for a running cluster."""

from pathlib import Path
from typing import Annotated

import typer

from kingbus.cli.common import (
    DEFAULT_ADMIN_URL,
    Admin,
    Json,
    TokenFile,
    client,
    complain,
    say,
    show_json,
)
from kingbus.cli.login import authority

key = typer.Typer(help="The cluster key, which seals passwords in the log.", no_args_is_help=True)

Force = Annotated[
    bool, typer.Option("--force", help="Even if this ends certificates that clients still have.")
]


def _rotate(
    route: str, told: str, *, force: bool, admin: str, token_file: Path | None, as_json: bool
) -> bool:
    """Rotate, and print the message that `told` makes from the reply's facts.

    Returns whether clients have certificates of the former authority.
    """
    with client(admin, token_file) as api:
        changed = api.ask("POST", route, {"force": True} if force else None)
    show_json(changed) if as_json else say(told.format_map(changed))
    if clients := changed.get("clients"):
        complain(f"before the next change, issue new certificates to {', '.join(clients)}")
    return bool(clients)


@key.command("rotate")
def rotate_key(
    force: Force = False,
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
    as_json: Json = False,
) -> None:
    """Replace the cluster key, and seal the secrets in the log with the new one."""
    has_clients = _rotate(
        "/cluster/key/rotate",
        "the cluster has key {key_id}",
        force=force,
        admin=admin,
        token_file=token_file,
        as_json=as_json,
    )
    if has_clients:
        complain(
            "then run `kingbus ca rotate`: until then, whoever has the former key can issue "
            "certificates for clients"
        )


@authority.command("rotate")
def rotate_authority(
    force: Force = False,
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
    as_json: Json = False,
) -> None:
    """Issue new certificates for the members, and refuse earlier ones."""
    _rotate(
        "/cluster/ca/rotate",
        "certificates of generation {generation} are valid from now on",
        force=force,
        admin=admin,
        token_file=token_file,
        as_json=as_json,
    )
