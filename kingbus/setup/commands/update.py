"""Defines `kingbus setup update`, which rewrites the site's folder and says what to do next."""

import dataclasses
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.cli.common.operator_login import (
    AdminUserOption,
    TargetPasswordFileOption,
    build_operator_account,
    parse_address_option,
)
from kingbus.cli.common.options import TokenFileOption
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import print_stdout
from kingbus.cli.common.trust import read_ca_certificates
from kingbus.setup.commands import connection
from kingbus.setup.commands.connection import check_host, parse_proxy_bind, parse_until

if TYPE_CHECKING:
    from kingbus.setup.update.runner import Updated
    from kingbus.setup.update.wishes import Wishes


def update(
    user: AdminUserOption,
    folder: Annotated[Path, typer.Argument(metavar="[DIR]", help="The site's folder.")] = connection.DEFAULT_FOLDER,
    add: Annotated[
        list[str] | None,
        typer.Option(
            metavar="HOST[:PORT]",
            help="Add a running server that is empty or a replica. If the nodes are on the servers' machines, its "
            "machine gets a node and a guard too.",
        ),
    ] = None,
    add_node: Annotated[
        list[str] | None, typer.Option(metavar="HOST", help="Add a machine with a node, but no server.")
    ] = None,
    replace: Annotated[
        list[str] | None,
        typer.Option(metavar="HOST", help="A blank machine has taken this name, and gets what the lost one had."),
    ] = None,
    remove: Annotated[
        list[str] | None,
        typer.Option(
            metavar="HOST[:PORT]",
            help="Retire a machine, alive or dead, or with a port only its server. No data is erased.",
        ),
    ] = None,
    new_secrets: Annotated[
        bool, typer.Option("--new-secrets", help="Replace all generated passwords and the cluster key.")
    ] = False,
    proxy_bind: Annotated[
        str | None,
        typer.Option(metavar="HOST:PORT", help="Where HAProxy listens (default: as in the folder's file)."),
    ] = None,
    until: Annotated[
        str | None,
        typer.Option(
            metavar="STEP",
            help="With `failover`, let a site that is only a relay go on to automatic failover. `relay` calls that "
            "off, until it is applied.",
        ),
    ] = None,
    from_machine: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="Take the secrets and settings from this tar file of a machine's /etc/kingbus and /etc/kingbus-guard. "
            "It makes a lost folder again.",
        ),
    ] = None,
    target_password_file: TargetPasswordFileOption = None,
    token_file: TokenFileOption = None,
) -> None:
    """Rewrite the site's folder from the running site, with the changes that you name.

    The command changes no server and no node. It prints the `install` and `apply` commands that do. The options that
    name machines can be repeated and combined.
    """
    from kingbus.setup.folder.folder import Folder
    from kingbus.setup.folder.site import SITE_FILE
    from kingbus.setup.running.nodes import changing_nothing, read_patiently
    from kingbus.setup.update.recovery import recover
    from kingbus.setup.update.runner import Update

    wishes = _parse_wishes(add or (), add_node or (), replace or (), remove or (), proxy_bind, new_secrets=new_secrets)
    step = parse_until(until, "relay", "failover")
    wishes = dataclasses.replace(wishes, wants_failover=step == "failover", calls_off_failover=step == "relay")
    with connection.working_in(folder, user) as stack:
        saved = None if from_machine and not os.path.lexists(folder / SITE_FILE) else Folder.load(folder)
        given = recover(from_machine, saved) if from_machine else saved
        assert given is not None
        account = build_operator_account("--as", user, target_password_file, servers=map(str, given.site.servers))
        operator = connection.with_site_tls(
            account, given.site, _write_temporary(stack, "servers-ca.pem", given.target_ca)
        )
        ca = given.ca and read_ca_certificates(_write_temporary(stack, "ca.pem", given.ca), "the site's CA")
        nodes = connection.connect(stack, given.site, folder, ca=ca, keys=given.keys, token_file=token_file)
        operator = connection.with_source_tls(operator, nodes)
        work = Update(folder, saved, wishes, nodes, operator)
        with changing_nothing():
            done = read_patiently(nodes, lambda _: work.build(given))
        changed = done.folder.save(folder, saved)
    more = ["--token-file", str(token_file)] if token_file else []
    more += ["--until", done.step] if done.step else []
    print_stdout(*_format_report(done, changed, folder, connection.format_apply_command(folder, account, *more)))
    if from_machine:
        print_stdout(f"Delete {from_machine}, which has the site's secrets.")


def _write_temporary(stack: ExitStack, name: str, text: str) -> Path:
    """Write a file of a folder that may not exist yet."""
    from tempfile import TemporaryDirectory

    file = Path(stack.enter_context(TemporaryDirectory(prefix="kingbus-update-")), name)
    file.write_text(text, encoding="utf-8")
    return file


def _parse_wishes(
    add: Sequence[str],
    nodes: Sequence[str],
    replace: Sequence[str],
    remove: Sequence[str],
    bind: str | None,
    *,
    new_secrets: bool,
) -> Wishes:
    from kingbus.setup.update.wishes import Wishes

    added = [parse_address_option("--add", each.lower()) for each in add]
    servers = [parse_address_option("--remove", each.lower()) for each in remove if ":" in each]
    hosts = {
        "--add": [each.host for each in added],
        "--add-node": [each.lower() for each in nodes],
        "--replace": [each.lower() for each in replace],
        "--remove": [each.lower() for each in remove if ":" not in each],
    }
    for option, named in hosts.items():
        for host in named:
            check_host(f"{option}:", host)
            if option != "--remove" and host in hosts["--remove"]:
                raise UsageError(
                    f"{option} and --remove both name {host}", hint="for a blank machine, use only --replace"
                )
    for server in filter(servers.__contains__, added):
        raise UsageError(f"--add and --remove both name {server}")
    return Wishes(
        add=added,
        add_nodes=hosts["--add-node"],
        replace=hosts["--replace"],
        remove_machines=hosts["--remove"],
        remove_servers=servers,
        new_secrets=new_secrets,
        proxy_bind=None if bind is None else parse_proxy_bind(bind),
    )


def _format_report(done: Updated, changed: Mapping[str, bool], folder: Path, apply: str) -> Iterator[str]:
    from kingbus.setup.folder.folder import PREVIOUS_PROXY_FILE
    from kingbus.setup.folder.site import PROXY_FILE, RELAY_PROXY_FILE
    from kingbus.setup.running.checks import KEEP_FILE_TEXT

    site = done.folder.site
    yield f"primary  {done.primary}"
    yield from (f"replica  {each}" for each in map(str, site.servers) if each != done.primary)
    yield f"nodes    {', '.join(node.host for node in site.nodes)}"
    yield from (f"note: {note}" for note in done.notes)
    yield from ("", f"No server and no node was changed.{'' if changed else f' No file of {folder} has changed.'}")
    for title, exists in (("Changed", True), ("Deleted", False)):
        if names := [name for name in changed if changed[name] is exists]:
            yield f"{title} in {folder}: {', '.join(names)}"
    if done.pending:
        yield from ("`apply` will:", *(f"  * {line}" for line in done.pending))
    if done.steps:
        state = "Some servers lack advised settings" if done.is_ready else "The new servers are NOT READY yet"
        yield from ("", f"{state}. Do this first, in this order:")
        for number, step in enumerate(done.steps, 1):
            yield from f"  {number}. {step}".splitlines()
    if done.proxies_come_first:
        yield f"Before `apply`, give {folder / PROXY_FILE} to {done.due_proxies}, and reload HAProxy."
    yield from (
        "",
        "Next:",
        *(f"  {connection.format_install_command(folder, e)}" for e in done.installs),
        f"  {apply}",
    )
    if PREVIOUS_PROXY_FILE in changed:
        yield f"If you had edited more of {PROXY_FILE} than its addresses, repeat that from {PREVIOUS_PROXY_FILE}."
    if RELAY_PROXY_FILE in changed:
        yield f"Then give the connectors' proxy {folder / RELAY_PROXY_FILE}, and reload HAProxy."
    if done.due_proxies and not done.proxies_come_first:
        yield f"Then give {folder / PROXY_FILE} to {done.due_proxies}, and reload HAProxy."
    elif changed.get(PROXY_FILE) and not done.proxies_come_first:
        yield KEEP_FILE_TEXT
