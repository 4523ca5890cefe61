"""`kingbus source check`: tests whether a server is suitable as the source, before it is configured."""

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.inputs.logins import AWS_IAM_LOGIN, PASSWORD_LOGIN
from kingbus.base.texts import format_count_with_noun
from kingbus.cli.common import option_values
from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.option_values import SERVER_URL_FORMAT_TEXT, parse_server_url
from kingbus.cli.common.options import JsonOutputOption, PasswordFileOption
from kingbus.cli.common.outcomes import ExitCode
from kingbus.cli.common.output import print_prose, print_stdout, show_json
from kingbus.cli.source.options import (
    AwsRegionOption,
    LoginOption,
    ReplicationModeOption,
    SourceTlsModeOption,
    TlsCaOption,
    TlsCertOption,
    TlsKeyOption,
    check_aws_region_option,
    parse_mode_option,
    read_source_password,
)

if TYPE_CHECKING:
    from kingbus.base.pb.command_pb2 import TlsOptions
    from kingbus.mysql.servers.connection import SourceConnection
    from kingbus.mysql.servers.server_info import SourceInfo
    from kingbus.relay.source.advice import SettingCheckResult

CHECK_STEP_TIMEOUT_SECONDS = 15
"""The timeout for each step of `kingbus source check`. A running relay waits longer for its source."""


def check(
    url: Annotated[str, typer.Argument(metavar="URL", help=f"The server: {SERVER_URL_FORMAT_TEXT}.")],
    server_id: Annotated[
        int, typer.Option("--server-id", parser=option_values.parse_uint32_option, help="As in `kingbus source set`.")
    ] = 0,
    mode: ReplicationModeOption = None,
    tls: SourceTlsModeOption = None,
    tls_ca: TlsCaOption = None,
    tls_cert: TlsCertOption = None,
    tls_key: TlsKeyOption = None,
    login: LoginOption = None,
    aws_region: AwsRegionOption = None,
    password_file: PasswordFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Show whether a MySQL server is suitable as the relay's source, and which settings to change.
    Exits with 1 if it is not suitable.

    The command connects from this machine in the same way as a kingbus node, and changes nothing. The password is in
    --password-file or KINGBUS_SOURCE_PASSWORD. With --login aws-iam, this machine's AWS credentials sign a token.
    """
    scheme, user, address = parse_server_url(url, "URL", password="--password-file or KINGBUS_SOURCE_PASSWORD")
    mode = parse_mode_option(mode or "gtid")
    login = option_values.parse_login_option("--login", PASSWORD_LOGIN if login is None else login)
    if aws_region and login != AWS_IAM_LOGIN:
        raise UsageError("--aws-region needs --login aws-iam")
    check_aws_region_option(aws_region or "", Address.parse(address).host)
    import trio

    from kingbus.base.security.secrets import Secret
    from kingbus.mysql.servers.login_tokens import RdsTokens
    from kingbus.relay.source.advice import VERDICT_ERROR

    given = read_source_password(login, password_file)
    secret = RdsTokens(aws_region or "") if login == AWS_IAM_LOGIN else Secret(given or "")
    options = _validate_tls_options(tls or "", tls_ca or "", tls_cert or "", tls_key or "")

    async def run() -> tuple[str, list[SettingCheckResult]]:
        from kingbus.mysql.servers.connection import SourceConnection

        try:
            connection = await SourceConnection.open(
                address, user=user, password=secret, tls=options, is_trusted=True, seconds=CHECK_STEP_TIMEOUT_SECONDS
            )
            try:
                info, checks = await _run_source_checks(
                    connection, own_id=server_id, mode=mode, flavor="mariadb" if scheme == "mariadb" else ""
                )
            finally:
                connection.close()
        except KingbusError as error:
            return "", [_describe_refusal("connection", error)]
        return info.version, checks

    version, checks = trio.run(run)
    is_fit = all(each.verdict != VERDICT_ERROR for each in checks)
    if as_json:
        rows = [{key: value for key, value in asdict(each).items() if key != "benefit"} for each in checks]
        show_json({"address": address, "version": version or None, "fit": is_fit, "checks": rows})
    else:
        _print_check_results(address, checks, is_fit=is_fit)
    if not is_fit:
        raise typer.Exit(ExitCode.FAILED)


async def _run_source_checks(
    connection: SourceConnection, *, own_id: int, mode: str, flavor: str
) -> tuple[SourceInfo, list[SettingCheckResult]]:
    """Read a MySQL server's settings, and return its version information and the results of checking whether it can be
    the relay's source. Connection errors are not caught.

    The function also registers as a replica, to test whether the user has the REPLICATION SLAVE privilege.
    """
    import socket
    import time
    from uuid import uuid4

    from kingbus.mysql.servers.connection import SOURCE_HEARTBEAT_PERIOD_SECONDS
    from kingbus.mysql.servers.errors import SourceRefusedError
    from kingbus.relay.source.advice import SettingCheckResult, check_hourly_limits, check_source_settings
    from kingbus.relay.source.choice.inquiry import generate_temporary_server_id

    info = await connection.ask(replica_uuid=str(uuid4()), heartbeat_seconds=SOURCE_HEARTBEAT_PERIOD_SECONDS)
    clock = time.time()
    survey = await connection.survey_source_settings(info)
    limits = await connection.hourly_limits() if info.waived_gtids is None else None
    right = SettingCheckResult(name="privileges", value="REPLICATION SLAVE")
    try:
        await connection.register(server_id=generate_temporary_server_id(), host=socket.gethostname(), port=0)
    except SourceRefusedError as error:
        right = _describe_refusal("privileges", error)
    checks = check_source_settings(survey, clock=clock, own_id=own_id, mode=mode, flavor=flavor)
    return info, [right, *check_hourly_limits(limits), *checks]


def _validate_tls_options(mode: str, ca: str, cert: str, key: str) -> TlsOptions:
    """Validate the TLS options by the same rules as `source set`, and return them. Raises UsageError."""
    from pydantic import ValidationError

    from kingbus.admin.api.validation import sentence
    from kingbus.admin.channels.models import SourceTls
    from kingbus.base.pb.command_pb2 import TlsOptions

    chosen = mode or ("verify-ca" if ca else "preferred")
    try:
        found = SourceTls.model_validate({"mode": chosen, "ca": ca, "cert": cert, "key": key})
    except ValidationError as error:
        raise UsageError(f"TLS: {sentence(error.errors(include_url=False))}") from None
    return TlsOptions(**found.model_dump())


def _describe_refusal(name: str, error: KingbusError) -> SettingCheckResult:
    from kingbus.relay.source.advice import VERDICT_ERROR, SettingCheckResult

    return SettingCheckResult(name=name, value="", verdict=VERDICT_ERROR, problem=str(error), hint=error.hint)


def _print_check_results(address: str, checks: list[SettingCheckResult], *, is_fit: bool) -> None:
    """Print the output of `kingbus source check`: first whether the server can be used as the source, and then each
    checked setting with any problem and its solution.
    """
    wrong = sum(each.verdict == "warning" for each in checks)
    attention = f", with {format_count_with_noun(wrong, 'warning')}" if is_fit and wrong else ""
    print_stdout(f"{address} {'can' if is_fit else 'cannot'} be used as the source{attention}")
    width = max(len(each.name) for each in checks)
    for each in checks:
        print_prose(f"{each.verdict:<8} {each.name:<{width}}  {each.value}".rstrip())
        for text in (each.problem, each.hint):
            if text:
                print_prose(f"{'':<8} {'':<{width}}    {text}")
