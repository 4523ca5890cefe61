"""`kingbus token ...`: tokens with which nodes join the cluster."""

from typing import Annotated

import typer

from kingbus.base.api_types import CreateToken
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.option_values import parse_duration_option
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, JsonOutputOption, TokenFileOption
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import print_stdout, report_change, show_json, show_table

_TOKEN_TABLE_COLUMNS = {
    "id": "TOKEN",
    "state": "STATE",
    "learner": "LEARNER",
    "expires": "EXPIRES",
    "used_by": "USED BY",
}


def create(
    ttl: Annotated[str, typer.Option("--ttl", metavar="DURATION", help="How long the token is valid.")] = "1h",
    learner: Annotated[
        bool,
        typer.Option(
            "--learner", help="Create a token such that the node that joins with it stays a non-voting learner."
        ),
    ] = False,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Print a one-time token with which a new node can join the cluster: kingbus join --token TOKEN.

    At most 64 tokens can be valid and unused at a time.
    """
    seconds = _parse_ttl_seconds(ttl)
    from kingbus.admin.api.token_text import TokenText, hash_of, new_secret

    # Generate the join token's secret locally and send only its hash, so that the secret is not exposed if the admin
    # API does not use TLS.
    secret = new_secret()
    body: CreateToken = {"ttl": seconds, "learner": learner, "secret_hash": hash_of(secret)}
    with create_admin_client(admin, token_file) as api:
        stored = api.post_tokens(body)
    token = TokenText(fingerprint=stored["fingerprint"], secret=secret).reveal()
    show_json({**stored, "token": token}) if as_json else print_stdout(token)
    report_change(f"created token {stored['id']}, valid until {stored['expires']}", as_json=as_json)


def _parse_ttl_seconds(ttl: str) -> int:
    seconds = int(parse_duration_option("--ttl", ttl))
    if seconds < 1:
        raise UsageError(f"--ttl {ttl}: a token must be valid for at least one second")
    return seconds


def list_tokens(
    admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None, as_json: JsonOutputOption = False
) -> None:
    """List the join tokens, without their secrets. Used and expired tokens stay listed for another day."""
    with create_admin_client(admin, token_file) as api:
        show_table(api.get_tokens(), _TOKEN_TABLE_COLUMNS, as_json=as_json)


def revoke(
    token: Annotated[str, typer.Argument(metavar="ID", help="The token's id in `token list`.")],
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Revoke a token. A member that has already joined with it stays."""
    with create_admin_client(admin, token_file) as api:
        show_table(api.delete_tokens({"id": token}), _TOKEN_TABLE_COLUMNS, as_json=as_json)
    report_change(f"revoked token {token}", as_json=as_json)
