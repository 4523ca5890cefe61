"""The options for connecting to a source, which several commands share."""

from typing import Annotated

import typer

from kingbus.cli.common.errors import UsageError
from kingbus.inputs.values import SOURCE_REPLICATION_MODES, parse_choice

ReplicationModeOption = Annotated[
    str | None,
    typer.Option("--mode", help="How to replicate from the source: gtid, or position for a source without GTIDs."),
]
SourceTlsModeOption = Annotated[
    str | None,
    typer.Option(
        "--tls",
        help="TLS mode for the connection to the source: disabled, preferred, required, verify-ca or verify-identity.",
    ),
]
TlsCaOption = Annotated[str | None, typer.Option("--tls-ca", help="PEM file with the CA of the source's certificate.")]
TlsCertOption = Annotated[
    str | None, typer.Option("--tls-cert", help="PEM file with a certificate, if the source asks for one.")
]
TlsKeyOption = Annotated[str | None, typer.Option("--tls-key", help="PEM file with the private key of --tls-cert.")]


def parse_mode_option(mode: str) -> str:
    """Return the value of --mode. Raises UsageError."""
    try:
        return parse_choice(mode, SOURCE_REPLICATION_MODES)
    except ValueError as error:
        raise UsageError(f"--mode {error}") from None
