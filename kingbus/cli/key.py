"""Implements `kingbus key rotate`, which replaces the secret that all nodes share (the cluster key) for encrypting
stored passwords.
"""

import time
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.base.errors import KingbusError
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.option_values import parse_duration_option
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, JsonOutputOption, TokenFileOption
from kingbus.cli.common.output import print_stderr, print_stdout, show_json

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient

_KEY_ROTATION_POLL_SECONDS = 0.1


ForceRotationOption = Annotated[
    bool, typer.Option("--force", help="Rotate even if this invalidates certificates that clients still use.")
]


def warn_of_clients(clients: list[str] | None) -> None:
    """After a rotation of the cluster key or CA, print the clients that need a new TLS certificate, because their
    current certificate becomes invalid at the next rotation.
    """
    if clients:
        print_stderr(f"before the next rotation, issue new certificates to {', '.join(clients)}")


def _wait_for_members_to_use_new_key(api: AdminClient, seconds: float) -> list[str]:
    """After `kingbus key rotate`, wait up to `seconds` until all members have the new cluster key and the old key is
    retired. Return the names of the members that are still pending, or an empty list.
    """
    deadline = time.monotonic() + seconds
    while True:
        status = api.get_cluster_key()
        if status["former_key_id"] is None:
            return []
        if time.monotonic() >= deadline:
            return status["waits_for"] or ["the leader"]
        time.sleep(_KEY_ROTATION_POLL_SECONDS)


def rotate_key(
    force: ForceRotationOption = False,
    wait: Annotated[str, typer.Option("--wait", metavar="DURATION", help="How long to wait for every member.")] = "10s",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Replace the secret key that all nodes share, and re-encrypt the stored passwords with the new key."""
    seconds = parse_duration_option("--wait", wait)
    with create_admin_client(admin, token_file) as api:
        changed = api.post_cluster_key_rotate({"force": True} if force else None)
        warn_of_clients(changed.get("clients"))
        if changed.get("clients"):
            print_stderr(
                "then run `kingbus ca rotate`: until then, whoever has the former key can issue "
                "certificates for clients"
            )
        changed["waits_for"] = _wait_for_members_to_use_new_key(api, seconds)
    if as_json:
        show_json(changed)
    if changed["waits_for"]:
        raise KingbusError(
            f"the change to key {changed['key_id']} waits for {', '.join(changed['waits_for'])}; "
            "until then the former key stays valid",
            hint="it completes by itself once each member is running or removed; `kingbus status` warns until then",
        )
    if not as_json:
        print_stdout(f"the rotation is complete: the cluster has key {changed['key_id']}")
