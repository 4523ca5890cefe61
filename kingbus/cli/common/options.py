"""The options that many commands share."""

from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from kingbus.cli.common import logins
from kingbus.cli.common.outcomes import UsageError

DEFAULT_ADMIN_URL = "http://127.0.0.1:9595"
ADMIN_URL_ENV_VARIABLE = "KINGBUS_ADMIN"
TOKEN_FILE_ENV_VARIABLE = "KINGBUS_TOKEN_FILE"


class StoredLoginUrl(str):
    """Marks an admin URL that came from `kingbus login` instead of --admin. If the node at such a URL is down, the CLI
    may use another member of the same cluster.
    """

    __slots__ = ()


class GuessedUrl(str):
    """Marks the default admin URL where nothing names a node. Silence there says nothing about any cluster."""

    __slots__ = ()


def is_explicit_admin_url(admin: str) -> bool:
    """Return whether the user chose this admin URL explicitly, as opposed to the default URL or the URL stored by
    `kingbus login`. Follow-up commands that the CLI suggests must then include --admin too.
    """
    return admin != DEFAULT_ADMIN_URL and not isinstance(admin, StoredLoginUrl)


def _default_to_login_url(context: typer.Context, parameter: typer.CallbackParam, value: str) -> str:
    """Return --admin if it was given, or else the URL of the latest `kingbus login`, or of this machine's node."""
    source = context.get_parameter_source(parameter.name or "")
    if source is None or source.name != "DEFAULT":
        return value
    if latest := logins.load_stored_logins().all[:1]:
        return StoredLoginUrl(latest[0].urls[0])
    from kingbus.cli.common.machine_login import has_node_at, read_machine_login

    if machine := read_machine_login():
        return StoredLoginUrl(machine.cluster.urls[0])
    return value if has_node_at(value) else GuessedUrl(value)


def _default_url_if_login_readable(context: typer.Context, parameter: typer.CallbackParam, value: str) -> str:
    try:
        return _default_to_login_url(context, parameter, value)
    except UsageError:
        # The file of stored logins is unreadable. Keep the default admin URL for now; the error is raised again only if
        # the command really connects to the cluster.
        return value


_make_admin_url_option = partial(typer.Option, "--admin", envvar=ADMIN_URL_ENV_VARIABLE, help="Admin URL of any node.")
AdminUrlOption = Annotated[str, _make_admin_url_option(callback=_default_to_login_url)]
LazyAdminUrlOption = Annotated[str, _make_admin_url_option(callback=_default_url_if_login_readable)]
"""The --admin option for commands that can also work without contacting the cluster. An unreadable file of stored
logins causes an error only when the command does connect.
"""
TokenFileOption = Annotated[
    Path | None,
    typer.Option(
        "--token-file",
        envvar=TOKEN_FILE_ENV_VARIABLE,
        # Let typer skip its permission check, because errors are reported when the file is read.
        readable=False,
        help="File with the admin API's bearer token.",
    ),
]
ClusterKeyFileOption = Annotated[
    Path | None,
    typer.Option(
        "--cluster-key-file",
        help="Cluster key file that decrypts an encrypted log (default: the key in the data directory).",
    ),
]
ChannelOption = Annotated[str, typer.Option("--channel", help="Name of a channel (default: the default channel).")]
JsonOutputOption = Annotated[bool, typer.Option("--json", help="Print the API's data as JSON.")]
PasswordFileOption = Annotated[
    Path | None, typer.Option("--password-file", help="File whose first line is the password.")
]
ConfigFileOption = Annotated[Path, typer.Option("--config", help="The node's configuration file.")]
PrintTlsOption = Annotated[
    bool, typer.Option("--tls", help="Print statements with TLS, even if the node does not seem to offer it.")
]
