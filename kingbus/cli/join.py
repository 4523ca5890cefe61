"""`kingbus join`: adds this machine's node to a cluster, and runs it."""

from typing import Annotated

import typer

from kingbus.cli.common import logins
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.options import ConfigFileOption, TokenFileOption
from kingbus.cli.config.file import load_config_or_print_problems


def join(
    config: ConfigFileOption,
    via: Annotated[str, typer.Option("--via", "--admin", envvar="KINGBUS_ADMIN", help="Admin URL of any member.")],
    learner: Annotated[bool, typer.Option("--learner", help="Stay a learner, without a vote.")] = False,
    token: Annotated[
        str | None,
        typer.Option(
            "--token",
            envvar="KINGBUS_JOIN_TOKEN",
            help="The token from `kingbus token create`; no other credentials are needed.",
        ),
    ] = None,
    token_file: TokenFileOption = None,
) -> None:
    """Add this node to a running cluster, then run it.

    With --token, no other credentials are needed, except --cert if the member has tls.admin.client-ca. Without --token,
    the admin token is needed. The node's peer-url may be a wildcard, such as http://0.0.0.0:9590: the cluster then uses
    the address that the request came from. Repeating a finished join just starts the node.
    """
    from kingbus.admin.api.token_text import MalformedTokenError, TokenText
    from kingbus.daemon.process import main
    from kingbus.daemon.startup.join import JoinArguments
    from kingbus.daemon.startup.options import options_of

    try:
        shown = TokenText.parse(token) if token is not None else None
    except MalformedTokenError as error:
        raise UsageError(f"--token: {error}", hint=error.hint) from None
    found = load_config_or_print_problems(config, joins=True)
    hint = "check that the node is running, and that --via is its admin-url"
    credentials = (token_file or found.auth.token_file) if shown is None else None
    keys = [found.cluster_key_file] if found.cluster_key_file is not None else []
    # With a join token, skip TLS certificate verification. The token contains the fingerprint of the cluster's CA,
    # which authenticates the cluster instead.
    api = create_admin_client(
        via, credentials, hint=hint, key_files=keys, data_dir=found.data_dir, is_public=shown is not None
    )
    logins.add_member_url_to_login(via, str(found.admin_url))
    options = options_of(found, joining=JoinArguments(admin_client=api, stays_learner=learner, join_token=shown))
    raise typer.Exit(main(options))
