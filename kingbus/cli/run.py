"""`kingbus run`, `join`, `leave` and `config ...`: the node of this machine."""

import os
import socket
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kingbus.cli.common import (
    DEFAULT_ADMIN_URL,
    Admin,
    ConfigFile,
    TokenFile,
    UsageError,
    client,
    complain,
    say,
)
from kingbus.cli.server_url import SERVER_URL, server_url
from kingbus.errors import ConfigError

if TYPE_CHECKING:
    from kingbus.config import Config

config_app = typer.Typer(help="Configuration files.", no_args_is_help=True)

DEFAULT_LISTEN = "127.0.0.1:3390"


def run(
    config: Annotated[Path | None, typer.Option("--config", help="Configuration file.")] = None,
    source: Annotated[
        str | None,
        typer.Option("--source", help=f"Run without a configuration file: {SERVER_URL}."),
    ] = None,
    data_dir: Annotated[
        Path | None, typer.Option("--data-dir", help="Data directory (with --source).")
    ] = None,
    listen: Annotated[
        str | None,
        typer.Option(
            "--listen", help=f"Where replicas connect, with --source (default: {DEFAULT_LISTEN})."
        ),
    ] = None,
    source_password_file: Annotated[
        Path | None,
        typer.Option(
            "--source-password-file",
            help="File with the source's password (or KINGBUS_SOURCE_PASSWORD).",
        ),
    ] = None,
    server_user: Annotated[
        str | None,
        typer.Option(
            "--server-user", help="User for replicas; its password is KINGBUS_SERVER_PASSWORD."
        ),
    ] = None,
) -> None:
    """Run one node in the foreground until SIGTERM or SIGINT."""
    if (config is None) == (source is None):
        raise UsageError("give --config FILE, or --source URL with --data-dir DIR")
    if config is not None:
        alone = {
            "--data-dir": data_dir,
            "--listen": listen,
            "--server-user": server_user,
            "--source-password-file": source_password_file,
        }
        given = [name for name, value in alone.items() if value is not None]
        if given:
            raise UsageError(f"{', '.join(given)}: only with --source, not with --config")
        found = load(config)
        from kingbus import daemon

        options = daemon.options_of(found)
    else:
        assert source is not None
        options = standalone(
            source, data_dir, listen or DEFAULT_LISTEN, source_password_file, server_user
        )
        from kingbus import daemon
    raise typer.Exit(daemon.main(options))


def standalone(
    source: str,
    data_dir: Path | None,
    listen: str,
    source_password_file: Path | None,
    server_user: str | None,
) -> Any:
    """The options of a node without a configuration file. Raises UsageError."""
    if data_dir is None:
        raise UsageError("--data-dir is needed with --source")
    if not server_user or not os.environ.get("KINGBUS_SERVER_PASSWORD"):
        raise UsageError("--server-user and KINGBUS_SERVER_PASSWORD are both needed with --source")
    flavor, user, address = server_url(
        source, "--source", password="--source-password-file or KINGBUS_SOURCE_PASSWORD"
    )

    from kingbus import config, daemon

    password_file = str(source_password_file.absolute()) if source_password_file else None
    found = config.parse(
        {
            "name": socket.gethostname()[:64] or "kingbus",
            # Never dialled, because there is no peer listener. It only has to be valid.
            "peer-url": daemon.NO_PEER_URL,
            "data-dir": str(data_dir),
            "source": {
                "addr": address,
                "user": user,
                "flavor": flavor,
                "password-file": password_file,
            },
            "server": {"addr": listen, "user": server_user},
        }
    )
    return daemon.options_of(found, standalone=True)


def load(path: Path, *, joins: bool = False, with_secrets: bool = False) -> "Config":
    """The configuration; prints every problem before it raises UsageError.

    `with_secrets` also checks the secrets, in their files and in the environment.
    """
    from kingbus import config, credentials

    check = partial(credentials.secret_problems, environment=os.environ) if with_secrets else None
    try:
        return config.load(path, joins=joins, check=check)
    except ConfigError as error:
        for problem in error.problems:
            complain(str(problem) if problem.key == str(path) else f"{path}: {problem}")
        count = len(error.problems)
        raise UsageError(
            f"{path}: {count} problem{'s' if count > 1 else ''} in the configuration"
        ) from None


def join(
    config: ConfigFile,
    via: Annotated[
        str,
        typer.Option("--via", "--admin", envvar="KINGBUS_ADMIN", help="Admin URL of any member."),
    ],
    learner: Annotated[
        bool, typer.Option("--learner", help="Stay a learner, without a vote.")
    ] = False,
    token: Annotated[
        str | None,
        typer.Option(
            "--token",
            envvar="KINGBUS_JOIN_TOKEN",
            help="The token from `kingbus token create`; no other credentials are needed.",
        ),
    ] = None,
    token_file: TokenFile = None,
) -> None:
    """Add this node to a running cluster, then run it."""
    from kingbus import daemon
    from kingbus.admin.token_text import MalformedTokenError, TokenText
    from kingbus.daemon.joining import Joining

    try:
        shown = TokenText.parse(token) if token is not None else None
    except MalformedTokenError as error:
        raise UsageError(f"--token: {error}", hint=error.hint) from None
    found = load(config, joins=True)
    hint = "check that the node is running, and that --via is its admin-url"
    credentials = (token_file or found.auth.token_file) if shown is None else None
    keys = [found.cluster_key_file] if found.cluster_key_file is not None else []
    # The token's fingerprint proves the cluster, whatever server answers at the URL.
    api = client(via, credentials, hint=hint, key_files=keys, is_public=shown is not None)
    options = daemon.options_of(found, joining=Joining(api=api, learner=learner, token=shown))
    raise typer.Exit(daemon.main(options))


def leave(
    config: ConfigFile,
    via: Annotated[
        str | None,
        typer.Option(
            "--via",
            "--admin",
            envvar="KINGBUS_ADMIN",
            help="Admin URL of a member (default: this node's own).",
        ),
    ] = None,
    token_file: TokenFile = None,
) -> None:
    """Remove this node from its cluster and stop it."""
    from kingbus.daemon.joining import leaving
    from kingbus.storage.log_keys import KEY_FILE

    found = load(config, joins=True)
    hint = "check that the node is running, and that --via is its admin-url"
    if via is None:
        hint = "if this node is not running, name another member with --via"
    url = via or str(found.admin_url)
    keys = [found.cluster_key_file or found.data_dir / KEY_FILE]
    with client(url, token_file or found.auth.token_file, hint=hint, key_files=keys) as api:
        api.ask("DELETE", "/members", leaving(found, api))
    say(f"{found.name} was removed from the cluster")


@config_app.command()
def reload(admin: Admin = DEFAULT_ADMIN_URL, token_file: TokenFile = None) -> None:
    """Make a running node read its password files again, as SIGHUP does."""
    with client(admin, token_file) as api:
        left = api.ask("POST", "/config/reload")
    for each in left:
        complain(f"kingbus: {each}")
    if left:
        raise typer.Exit(1)


@config_app.command("check")
def check(
    file: Annotated[Path, typer.Argument(help="The configuration file.")],
    join: Annotated[
        bool, typer.Option("--join", help="Check it for `join`: peer-url may be a wildcard.")
    ] = False,
) -> None:
    """Print every problem with its key and value; exit code 2 if there is any."""
    from kingbus.cli.config_check import surroundings
    from kingbus.credentials import read_credentials

    found = load(file, joins=join, with_secrets=True)
    credentials, _ = read_credentials(found, os.environ)
    doubts = (
        found.warnings(),
        found.retired(),
        credentials.warnings(),
        surroundings(found, joins=join),
    )
    for warning in chain(*doubts):
        complain(f"{file}: warning: {warning}")
    say(f"{file}: no problems")
