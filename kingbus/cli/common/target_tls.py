"""Defines --target-tls and --target-tls-ca, which configure TLS for all commands that log in directly to MySQL servers.

The options are added to these commands automatically, so that none of them can lack the options.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from kingbus.base.errors import KingbusError
from kingbus.cli.common.outcomes import UsageError, as_usage_error
from kingbus.cli.common.trust import make_value_storing_option_factory, read_ca_certificates

if TYPE_CHECKING:
    from kingbus.mysql.servers.login_policy import LoginPolicy

_REPLY_SECONDS_MAX: Final = 2.0
_TARGET_TLS_MODES: Final = ("preferred", "required", "verify-ca", "verify-identity")


@dataclass(slots=True)
class _TargetTlsOptions:
    """The values of --target-tls and --target-tls-ca for the running command. Each command's parser sets both."""

    target_tls: str | None = None
    target_tls_ca: str | Path | None = None
    parameters: Mapping[str, Any] = field(default_factory=dict)
    """The command's other parameters, which name its cluster and channel."""


_current_tls_options = _TargetTlsOptions()
_recording_option = make_value_storing_option_factory(_current_tls_options)


def _record_mode(context: typer.Context, value: str | None) -> str | None:
    _current_tls_options.target_tls, _current_tls_options.parameters = value, context.params
    return value


def declare_target_tls_options(
    target_tls: Annotated[
        str | None,
        typer.Option(
            "--target-tls",
            callback=_record_mode,
            expose_value=False,
            envvar="KINGBUS_TARGET_TLS",
            metavar="MODE",
            help="TLS towards the database servers: preferred (the default), required, verify-ca or verify-identity.",
        ),
    ] = None,
    target_tls_ca: Annotated[
        Path | None,
        _recording_option(
            "--target-tls-ca",
            envvar="KINGBUS_TARGET_TLS_CA",
            help="PEM file with the CA of the database servers' certificates. It implies --target-tls verify-ca.",
        ),
    ] = None,
) -> None:
    """Declare --target-tls and --target-tls-ca for `add_options_beside`. Every subcommand that logs in to MySQL servers
    gets them, which is recognized by its --target-password-file option. This function is never called.
    """


def build_database_login_tls_policy() -> LoginPolicy:
    """Build the TLS settings for logging in to database servers from --target-tls and --target-tls-ca. Raises
    UsageError.
    """
    from kingbus.base.inputs.values import parse_choice
    from kingbus.mysql.servers.login_policy import LoginPolicy

    ca = Path(_current_tls_options.target_tls_ca) if _current_tls_options.target_tls_ca else None
    default = "preferred" if ca is None else "verify-ca"
    with as_usage_error("--target-tls"):
        mode = parse_choice(_current_tls_options.target_tls or default, _TARGET_TLS_MODES)
    if ca is None and mode == "verify-ca":
        raise UsageError(
            "--target-tls verify-ca needs --target-tls-ca, since anybody can get a certificate "
            "from an authority that this system trusts"
        )
    if ca is not None:
        if not mode.startswith("verify"):
            raise UsageError(f"--target-tls {mode} would not use --target-tls-ca")
        read_ca_certificates(ca, "--target-tls-ca")
    ask = cache(partial(_ask_for_tls_source, _current_tls_options.parameters))
    return LoginPolicy(tls_mode=mode, ca_file=ca, find_tls_source=ask)


def _ask_for_tls_source(parameters: Mapping[str, Any]) -> str:
    """Return "" if no member answers, because the emergency exit must work without the cluster."""
    from kingbus.cli.common.connection import create_admin_client

    if admin := parameters.get("admin"):
        token_file = Path(file) if (file := parameters.get("token_file")) else None
        with suppress(KingbusError), create_admin_client(admin, token_file) as api:
            found = api.get_binlog_server_nodes(channel=parameters.get("channel") or "", seconds=_REPLY_SECONDS_MAX)
            return found.get("tls_source", "")
    return ""
