"""`kingbus join` adds this machine's node to a cluster, and runs it. `kingbus leave` removes it from its cluster."""

from typing import Annotated

import typer

from kingbus.cli.common import logins
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.options import ConfigFileOption, StoredLoginUrl, TokenFileOption
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import print_stdout
from kingbus.cli.common.work_left import list_steps_for_replicas, print_remaining_steps
from kingbus.cli.config.file import cluster_key_file_path, load_config_or_print_problems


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


def leave(
    config: ConfigFileOption,
    via: Annotated[
        str | None,
        typer.Option(
            "--via", "--admin", envvar="KINGBUS_ADMIN", help="Admin URL of a member (default: this node's own)."
        ),
    ] = None,
    token_file: TokenFileOption = None,
) -> None:
    """Remove this node from its cluster and stop it.

    The member is identified by the id in data-dir, or by its name and peer-url if there is no data directory.
    """
    from kingbus.daemon.startup.join import build_leave_request

    found = load_config_or_print_problems(config, joins=True)
    hint = "check that the node is running, and that --via is its admin-url"
    if via is None:
        hint = "if this node is not running, name another member with --via"
    # Any member may handle the request, because the request itself names the node to remove.
    url = via or StoredLoginUrl(found.admin_url)
    keys = [cluster_key_file_path(found)]
    with create_admin_client(
        url, token_file or found.auth.token_file, hint=hint, key_files=keys, data_dir=found.data_dir
    ) as api:
        request = build_leave_request(found, api)
        steps = list_steps_for_replicas(api, request["name"])
        api.delete_members(request)
    print_stdout(f"{found.name} was removed from the cluster")
    print_remaining_steps(steps)
