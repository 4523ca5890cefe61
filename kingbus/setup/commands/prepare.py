"""Defines `kingbus setup prepare`, which reads the servers and writes the site's folder."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.base.inputs.addresses import Address
from kingbus.base.inputs.logins import AWS_IAM_LOGIN
from kingbus.base.inputs.units import format_size, parse_size
from kingbus.base.net import resolver
from kingbus.cli.common.operator_login import (
    AdminUserOption,
    TargetPasswordFileOption,
    build_operator_account,
    parse_address_option,
)
from kingbus.cli.common.option_values import parse_login_option
from kingbus.cli.common.outcomes import UsageError, as_usage_error
from kingbus.cli.common.output import print_stdout
from kingbus.cli.common.trust import read_ca_certificates
from kingbus.cli.source.options import AwsRegionOption, LoginOption, check_aws_region_option
from kingbus.setup.commands.connection import (
    DEFAULT_FOLDER,
    check_host,
    format_apply_command,
    format_install_command,
    parse_proxy_bind,
    parse_until,
)

if TYPE_CHECKING:
    from kingbus.mysql.servers.server import OperatorAccount
    from kingbus.setup.prepare.runner import Prepared


def prepare(
    servers: Annotated[
        list[str], typer.Argument(metavar="HOST[:PORT]...", help="The primary and its replicas, in any order.")
    ],
    user: AdminUserOption,
    nodes: Annotated[
        str | None,
        typer.Option(
            metavar="HOST,HOST,...", help="Machines for the nodes and guards (default: three of the servers' machines)."
        ),
    ] = None,
    archive: Annotated[
        str | None,
        typer.Option(
            metavar="DIR_OR_URL",
            help="A directory that all nodes have mounted, s3://BUCKET/PREFIX, azure://CONTAINER/PREFIX or "
            "gs://BUCKET/PREFIX. The nodes get the login in KINGBUS_ARCHIVE_ACCESS_KEY and KINGBUS_ARCHIVE_SECRET_KEY, "
            "AZURE_STORAGE_* or GOOGLE_APPLICATION_CREDENTIALS, or else use their machines' identity.",
        ),
    ] = None,
    to: Annotated[Path, typer.Option(metavar="DIR", help="The folder to create.")] = DEFAULT_FOLDER,
    reserve: Annotated[
        str | None,
        typer.Option(
            metavar="SIZE",
            help="Disk space for each node's log (default: estimated from the primary's binary "
            "logs, for up to three days).",
        ),
    ] = None,
    archive_endpoint: Annotated[
        str, typer.Option(metavar="URL", help="The store's server (default: that of Amazon, Azure or Google).")
    ] = "",
    archive_region: Annotated[str, typer.Option(metavar="NAME", help="The bucket's region.")] = "",
    archive_ca: Annotated[Path | None, typer.Option(help="PEM file with the CA of the store's certificate.")] = None,
    proxy_bind: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT",
            help="Where HAProxy listens for applications (default: 127.0.0.1:3306), or with --until relay for "
            "connectors (default: 127.0.0.1:3390). Whoever connects there counts as a client on HAProxy's machine.",
        ),
    ] = None,
    until: Annotated[
        str | None,
        typer.Option(
            metavar="STEP",
            help="With `relay`, prepare a site without guards. It needs neither GTIDs nor SUPER, and suits a managed "
            "primary.",
        ),
    ] = None,
    start_from: Annotated[
        str,
        typer.Option(
            metavar="WHERE",
            help="Where the relay begins: earliest, now or a GTID set; without GTIDs a file (default: early enough "
            "for a reader that is an hour behind).",
        ),
    ] = "",
    login: LoginOption = None,
    aws_region: AwsRegionOption = None,
    target_password_file: TargetPasswordFileOption = None,
) -> None:
    """Check the servers without changing them, and write a private folder with a bundle for each node, a file for
    HAProxy, and the my.cnf lines that the servers lack.
    """
    from kingbus.daemon.config.values import read_start_from
    from kingbus.failover.shared.setup_site import GUARD_USER, RELAY_USER
    from kingbus.setup.commands.archive_options import parse_archive
    from kingbus.setup.folder.site import GUARDED, RELAY_ONLY
    from kingbus.setup.prepare.runner import Request, check_folder, prepare_site

    addresses = [parse_address_option("a server's address", each.lower()) for each in servers]
    for address in addresses:
        check_host("the server", address.host)
    _check_distinct([str(each) for each in addresses])
    if user in {GUARD_USER, RELAY_USER}:
        raise UsageError(f"--as {user}: the set-up creates that account; use an administrator")
    hosts = [] if nodes is None else _parse_nodes(nodes)
    resolver.note_site("folder", [*map(str, addresses), *hosts])
    store = parse_archive(archive, archive_endpoint, archive_region, archive_ca)
    with as_usage_error("--reserve:"):
        size = None if reserve is None else parse_size(reserve, bare_unit=1 << 30)
    bind = None if proxy_bind is None else parse_proxy_bind(proxy_bind)
    is_relay_only = parse_until(until, "relay", "failover") == "relay"
    tokens = _parse_login(login, aws_region or "", addresses, is_relay_only=is_relay_only)
    check_folder(to)
    account = build_operator_account("--as", user, target_password_file, servers=map(str, addresses))
    ca = account.login_policy.ca_file
    request = Request(
        servers=addresses,
        folder=to,
        nodes=hosts,
        archive=store,
        reserve=size,
        proxy_bind=bind,
        kind=RELAY_ONLY if is_relay_only else GUARDED,
        login=tokens,
        start_from=read_start_from(start_from.strip()),
        aws_region=aws_region or "",
        target_ca=read_ca_certificates(ca, "--target-tls-ca") if ca else "",
    )
    print_stdout(*_format_report(prepare_site(request, account), to, account))


def _check_distinct(names: Sequence[str]) -> None:
    lowered = [name.lower() for name in names]
    for name in names:
        if lowered.count(name.lower()) > 1:
            raise UsageError(f"{name} is named twice")


def _parse_login(login: str | None, region: str, servers: Sequence[Address], *, is_relay_only: bool) -> str:
    """Return the kind of token, or "" for a password."""
    if login is None or parse_login_option("--login", login) != AWS_IAM_LOGIN:
        if region:
            raise UsageError("--aws-region needs --login aws-iam")
        return ""
    if not is_relay_only:
        raise UsageError("--login aws-iam needs --until relay")
    for server in servers:
        check_aws_region_option(region, server.host)
    return AWS_IAM_LOGIN


def _parse_nodes(text: str) -> list[str]:
    hosts = [each.strip().lower() for each in text.split(",")]
    for host in hosts:
        check_host("--nodes:", host)
    _check_distinct(hosts)
    if len(hosts) == 2:
        raise UsageError("--nodes: name three machines; with two, the loss of either stops both")
    return hosts


def _format_report(done: Prepared, folder: Path, account: OperatorAccount) -> Iterator[str]:
    yield f"primary  {done.primary.address} ({done.primary.facts.version})"
    yield from (f"replica  {each.address} ({each.facts.version})" for each in done.replicas)
    hosts = ", ".join(node.host for node in done.site.nodes)
    guard = "a guard and " if done.site.kind.has_guards else ""
    yield f"nodes    {hosts}, each with {guard}a reserve of {format_size(done.reserve)}"
    yield from (f"note: {note}" for note in done.notes)
    yield ""
    yield f"No server was changed. Keep the new folder {folder} private, and back it up."
    if done.steps:
        state = "could fail over, but lack advised settings" if done.is_ready else "are NOT READY yet"
        yield from ("", f"The servers {state}. Do this first, in this order:")
        for number, step in enumerate(done.steps, 1):
            yield from f"  {number}. {step}".splitlines()
        yield "You need not repeat `prepare`, because `apply` checks the servers again."
    yield from ("", "Next:")
    yield from (f"  {format_install_command(folder, node)}" for node in done.site.nodes)
    yield f"  {format_apply_command(folder, account)}"
    if done.later_steps:
        yield "Once `apply` has called automatic failover ready:"
        yield from (line for each in done.later_steps for line in f"  * {each}".splitlines())
    if done.site.kind.has_guards:
        yield f"Then start HAProxy with {folder / done.site.kind.proxy_file} on the applications' machines."
