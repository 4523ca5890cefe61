"""The options for connecting to a source, which several commands share."""

from pathlib import Path
from typing import Annotated

import typer

from kingbus.base.inputs.logins import AWS_IAM_LOGIN, choose_aws_region
from kingbus.base.inputs.values import SOURCE_REPLICATION_MODES, parse_choice
from kingbus.cli.common.option_values import password
from kingbus.cli.common.outcomes import UsageError, as_usage_error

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
LoginOption = Annotated[
    str | None,
    typer.Option("--login", help="How to log in at the source: password, or aws-iam for tokens of Amazon RDS."),
]
AwsRegionOption = Annotated[
    str | None,
    typer.Option(
        "--aws-region", metavar="NAME", help="The region of those tokens (default: that of the RDS host name)."
    ),
]


def read_source_password(login: str | None, file: Path | None) -> str | None:
    """Return the password for the source, or None if none is given or the login needs none. Raises UsageError."""
    if login != AWS_IAM_LOGIN:
        return password(file, "KINGBUS_SOURCE_PASSWORD")
    if file is not None:
        raise UsageError("--login aws-iam takes no --password-file")
    return None


def check_aws_region_option(region: str, host: str = "") -> None:
    """Raise UsageError if --aws-region is no region's name, or not that of `host`."""
    with as_usage_error("--aws-region"):
        choose_aws_region(region, host)


def parse_mode_option(mode: str) -> str:
    """Return the value of --mode. Raises UsageError."""
    with as_usage_error("--mode"):
        return parse_choice(mode, SOURCE_REPLICATION_MODES)
