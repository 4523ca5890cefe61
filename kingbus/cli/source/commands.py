"""Defines the `kingbus source` subcommands, which configure, start and stop replication from the MySQL server whose
binlog the cluster relays. `check` tests whether a server is suitable as the source, before it is configured.
"""

import socket
import time
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, cast

import typer

from kingbus.admin.health.source_effects import advise_semi_sync_off, describe_waiting_commits
from kingbus.base.api_types import ChangedTls, ChangeStoredSource
from kingbus.base.errors import KingbusError
from kingbus.base.gtid_texts import join_arguments
from kingbus.base.inputs.addresses import Address
from kingbus.base.inputs.logins import AWS_IAM_LOGIN, PASSWORD_LOGIN
from kingbus.base.inputs.places import looks_like_place
from kingbus.base.inputs.values import parse_comma_separated_list
from kingbus.base.security.secrets import Secret
from kingbus.base.texts import add_channel_option_to_commands, format_count_with_noun
from kingbus.cli.common import option_values
from kingbus.cli.common.any_member import ClusterConnection, repeat_while_searching
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.descriptions import format_source_status_fields
from kingbus.cli.common.option_values import SERVER_URL_FORMAT_TEXT, parse_server_url, require_password
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    ChannelOption,
    JsonOutputOption,
    PasswordFileOption,
    TokenFileOption,
)
from kingbus.cli.common.outcomes import ExitCode, UsageError
from kingbus.cli.common.output import (
    format_channel_suffix,
    print_prose,
    print_stderr,
    print_stdout,
    show_fields,
    show_json,
)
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


DEFAULT_CONNECT_TIMEOUT_SECONDS = 60
"""The default timeout for each step of the relay's login to the source (configuration key `source.connect-timeout`)."""
_SEARCH_REPLY_SECONDS_MAX = 30.0

CHECK_STEP_TIMEOUT_SECONDS = 15
"""The timeout for each step of `kingbus source check`. A running relay waits longer for its source."""


def set_source(
    addr: Annotated[str | None, typer.Option("--addr", help="HOST:PORT, or several separated by commas.")] = None,
    user: Annotated[str | None, typer.Option("--user", help="A user with REPLICATION SLAVE.")] = None,
    acknowledges: Annotated[
        bool | None,
        typer.Option("--semi-sync/--no-semi-sync", help="Acknowledge transactions once a majority has them."),
    ] = None,
    server_id: Annotated[
        int | None,
        typer.Option(
            "--server-id",
            parser=option_values.parse_uint32_option,
            help="Server id for the source (0: the cluster's own).",
        ),
    ] = None,
    start_from: Annotated[
        str, typer.Option("--start-from", help="earliest, now or a GTID set; with --mode position a file.")
    ] = "",
    mode: ReplicationModeOption = None,
    compression: Annotated[
        str, typer.Option("--compression", help="Compression of the connection: none, zlib or zstd.")
    ] = "",
    tls: SourceTlsModeOption = None,
    tls_ca: TlsCaOption = None,
    tls_cert: TlsCertOption = None,
    tls_key: TlsKeyOption = None,
    connect_timeout: Annotated[
        int | None,
        typer.Option(
            "--connect-timeout",
            parser=option_values.parse_seconds_option,
            metavar="DURATION",
            help="Time for each step of the login, such as 30s (0: 60s).",
        ),
    ] = None,
    follow: Annotated[
        str,
        typer.Option(
            "--follow", help="Which member of a replication group to pull from: auto, primary, secondary or any."
        ),
    ] = "",
    flavor: Annotated[
        str, typer.Option("--flavor", help="Accept only a source of this flavor, mysql or mariadb (default: detected).")
    ] = "",
    login: LoginOption = None,
    aws_region: AwsRegionOption = None,
    password_file: PasswordFileOption = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Store the source's connection settings without starting replication. Settings that are not given are kept.

    While replication from the source is started, only --semi-sync can be changed. The password is in --password-file or
    KINGBUS_SOURCE_PASSWORD. The TLS files must exist on every member.
    """
    if user == "":
        raise UsageError("--user must not be empty")
    if login is not None:
        login = option_values.parse_login_option("--login", login)
    check_aws_region_option(aws_region or "")
    addresses = (parse_comma_separated_list(addr) or [addr]) if addr is not None else []
    tls_options: ChangedTls = {"mode": tls or None, "ca": tls_ca, "cert": tls_cert, "key": tls_key}
    settings = {
        "mysql_addr": addresses[0] if addresses else None,
        "mysql_addrs": addresses if len(addresses) > 1 else None,
        "mysql_user": user,
        "mysql_password": read_source_password(login, password_file),
        "login": login,
        "aws_region": aws_region,
        "semi_sync": acknowledges,
        "syncer_id": server_id,
        "start_from": start_from or None,
        "mode": mode or None,
        "compression": compression or None,
        "connect_timeout": DEFAULT_CONNECT_TIMEOUT_SECONDS if connect_timeout == 0 else connect_timeout,
        "follow": follow or None,
        "flavor": flavor or None,
        "tls": _drop_none_values(tls_options) or None,
    }
    body = cast("ChangeStoredSource", _drop_none_values(settings))
    if not body:
        raise UsageError("nothing to store: give --addr and --user, or the options to change")
    with create_admin_client(admin, token_file) as api:
        warning = api.patch_binlog_syncer_config(body, channel=channel)
    print_stdout(f"stored the settings of the source{format_channel_suffix(channel)}")
    if warning:
        print_stderr(f"kingbus: warning: {warning}")


def _drop_none_values(settings: Mapping[str, object]) -> dict[str, object]:
    return {name: value for name, value in settings.items() if value is not None}


def change_password(
    password_file: PasswordFileOption = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Change the password with which the relay logs in to the source.

    The new password is in --password-file or KINGBUS_SOURCE_PASSWORD. It is tested first, and pulling is not
    interrupted.
    """
    found = require_password(password_file, "KINGBUS_SOURCE_PASSWORD")
    with create_admin_client(admin, token_file) as api:
        api.put_binlog_syncer_password({"mysql_password": found}, channel=channel)
    print_stdout(f"stored the new password for the source{format_channel_suffix(channel)}")


def start(
    channel: ChannelOption = "", admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None
) -> None:
    """Start replicating from the source that `kingbus source set` configured."""
    with create_admin_client(admin, token_file) as api:
        api.put_binlog_syncer_start({}, channel=channel)
    print_stdout(f"started the receiver{format_channel_suffix(channel)}")


def stop(
    channel: ChannelOption = "", admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None
) -> None:
    """Stop replicating from the source. Replication stays stopped after restarts and changes of leader."""
    with create_admin_client(admin, token_file) as api:
        api.put_binlog_syncer_stop(channel=channel)
        print_stdout(f"stopped the receiver{format_channel_suffix(channel)}; it stays stopped after restarts")
        # Ignore a failure of this status request, because replication has already been stopped successfully.
        with suppress(KingbusError):
            source = api.get_binlog_syncer_status(channel=channel)
            if waiting := describe_waiting_commits(source):
                way_out = advise_semi_sync_off(source["current_addr"] or source["mysql_addr"])
                ways = add_channel_option_to_commands(f"To pull again: `kingbus source start`. {way_out}", channel)
                print_stdout(f"Warning: {waiting}. {ways}")


def accept_gap(
    gtid_set: Annotated[
        list[str],
        typer.Argument(
            metavar="SET",
            help="The missing GTID set, as named by the error in `kingbus source status`. Without GTIDs: the place at "
            "which to go on, as FILE:POSITION in the source's binary log.",
        ),
    ],
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Continue after transactions that the source has purged or lost; replicas see the gap."""
    gtids = join_arguments(gtid_set)
    if looks_like_place(gtids):
        _accept_gap_before_place(option_values.parse_place_option("the place", gtids), channel, admin, token_file)
        return
    with create_admin_client(admin, token_file) as api:
        api.put_binlog_syncer_accept_gap({"gtid_set": gtids}, channel=channel)
    print_prose(
        f"accepted the gap {gtids}{format_channel_suffix(channel)}; replicas that lack these "
        "transactions cannot get them from the relay",
        whole="",
    )


def _accept_gap_before_place(place: str, channel: str, admin: str, token_file: Path | None) -> None:
    with ExitStack() as stack:
        done = repeat_while_searching(
            ClusterConnection(stack, admin, token_file),
            lambda api, _is_again: api.put_binlog_syncer_accept_gap(
                {"place": place}, channel=channel, seconds=_SEARCH_REPLY_SECONDS_MAX
            ),
            lambda line: print_stderr(f"kingbus: {line}"),
        )
    print_prose(
        f"accepted the gap{format_channel_suffix(channel)}; {done or f'the relay goes on at {place}'}. Each reader "
        "gets an error at the gap, which names where to go on after a new snapshot",
        whole="",
    )


def forget(
    addr: Annotated[str, typer.Argument(metavar="HOST:PORT", help="A stored address.")],
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Remove a failover candidate or a former source from the list of source addresses, so that the relay no longer
    contacts that server.
    """
    with create_admin_client(admin, token_file) as api:
        api.delete_binlog_syncer_candidates({"mysql_addr": addr}, channel=channel)
    print_stdout(f"{addr} is not a candidate any more")


def clear_incident(
    channel: ChannelOption = "", admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None
) -> None:
    """Stop reporting the source's last INCIDENT event, once the replicas are rebuilt."""
    with create_admin_client(admin, token_file) as api:
        api.delete_binlog_syncer_incident(channel=channel)
    print_stdout(f"no incident is on record{format_channel_suffix(channel)} any more")


def status(
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Show the state of the source and of the relay's replication from it."""
    with create_admin_client(admin, token_file) as api:
        reply = api.get_binlog_syncer_status(channel=channel)
    if as_json:
        show_json(reply)
        return
    show_fields(format_source_status_fields(reply))
    for each in reply["problems"]:
        print_prose(f"! {each['text']} ({each['action']})")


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
    from uuid import uuid4

    from kingbus.mysql.servers.connection import SOURCE_HEARTBEAT_PERIOD_SECONDS
    from kingbus.mysql.servers.errors import SourceRefusedError
    from kingbus.relay.source.advice import SettingCheckResult, check_hourly_limits, check_source_settings
    from kingbus.relay.source.choice.logins import generate_temporary_server_id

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
