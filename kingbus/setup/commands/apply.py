"""`kingbus setup apply`: shows the plan for a site, asks once, and says what remains."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.base.errors import KingbusError
from kingbus.base.files import path_exists
from kingbus.base.texts import quote_shell_word
from kingbus.cli.common.operator_login import (
    AdminUserOption,
    TargetPasswordFileOption,
    build_operator_account,
    parse_address_option,
)
from kingbus.cli.common.options import TokenFileOption
from kingbus.cli.common.outcomes import ExitCode, ask
from kingbus.cli.common.output import print_stdout
from kingbus.cli.common.trust import read_ca_certificates
from kingbus.failover.commands.shared import show_notes
from kingbus.setup.commands import connection
from kingbus.setup.commands.connection import parse_until

if TYPE_CHECKING:
    from kingbus.setup.apply.plan import Plan
    from kingbus.setup.folder.site import Site
    from kingbus.setup.running.state import SiteState


def apply(
    user: AdminUserOption,
    folder: Annotated[Path, typer.Argument(metavar="[DIR]", help="The folder that `setup prepare` wrote.")] = Path(
        "site"
    ),
    until: Annotated[
        str | None, typer.Option("--until", metavar="STEP", help="Stop at this step: relay or semi-sync.")
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Check, and print the plan, but change nothing.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask.")] = False,
    no_promote: Annotated[
        list[str] | None,
        typer.Option(
            "--no-promote",
            metavar="HOST:PORT",
            help="A replica that guards never promote, like one with a delay or filters.",
        ),
    ] = None,
    command: Annotated[
        str,
        typer.Option(
            "--with",
            metavar="COMMAND",
            help="Copy the data to an empty server with this shell command, as for `instance seed` (default: CLONE, "
            "or seed-mariadb.sh for MariaDB).",
        ),
    ] = "",
    target_password_file: TargetPasswordFileOption = None,
    token_file: TokenFileOption = None,
) -> None:
    """Make the site match its folder, while applications keep writing.

    That means automatic failover, unless the site is only a relay.
    The command looks at the present state first, so it can be repeated at any time. It exits 0 only once the step is
    ready, and stores the login for later commands.
    """
    from kingbus.cli.common.work_left import list_steps_for_replicas
    from kingbus.failover.readiness.shortfalls import CheckedFeature
    from kingbus.setup.apply import context, runner
    from kingbus.setup.folder.folder import Folder
    from kingbus.setup.folder.site import CA_FILE, TARGET_CA_FILE, Site
    from kingbus.setup.running.nodes import read_patiently
    from kingbus.setup.running.steps import Action

    step = parse_until(until, "relay", "semi-sync", "failover")
    excluded = [str(parse_address_option("--no-promote", each)) for each in no_promote or ()]
    complete = partial(connection.complete_advice, folder=folder, user=user)
    with connection.working_in(folder, user) as stack:
        site, ca = Site.load(folder), read_ca_certificates(folder / CA_FILE, "the site's CA")
        if site.kind.has_one_server and (step not in {"", "relay"} or excluded or command):
            raise KingbusError(
                "this site is only a relay, and changes no server but by the relay's account",
                hint="to go further: kingbus setup update --until failover --as USER",
            )
        feature = CheckedFeature(step or "failover") if site.kind.has_guards else CheckedFeature.RELAY
        spellings = {str(each).lower(): str(each) for each in site.servers}
        excluded = [spellings.get(each.lower(), each) for each in excluded]
        pending = Folder.load(folder) if site.changes or site.former else None
        account = build_operator_account("--as", user, target_password_file, servers=map(str, site.servers))
        operator = connection.with_site_tls(account, site, folder / TARGET_CA_FILE)
        nodes = connection.connect(
            stack, site, folder, ca=ca, keys=pending.keys if pending else None, token_file=token_file
        )
        operator = connection.with_source_tls(operator, nodes)
        work = context.Context(site, nodes, operator, print_stdout, feature, folder, pending, command, excluded)
        runner.plan(work)
        state, plan = work.state, work.plan
        own = {each.identity for each in state.cluster.records.values()}
        readers = [
            e
            for name in plan.addresses(Action.RETIRE_NODE)
            for e in list_steps_for_replicas(nodes.api, name, moved=own)
        ]
        print_stdout(*map(complete, _describe(plan, readers)))
        if dry_run:
            print_stdout("The checks have passed, and nothing was changed.")
            return
        if plan.steps and not yes:
            ask("Go ahead?")
            runner.plan_again(work)
            state, plan = work.state, work.plan
        runner.try_remaining_logins(work)

        def store_login(authorities: str = ca) -> Path:
            return read_patiently(nodes, lambda _: connection.store_login(nodes, authorities))

        print_stdout(f"logged in to {nodes.api.url}; stored in {store_login()}")
        nodes.on_new_token = store_login
        remaining: list[str] = []
        try:
            if settled := runner.run(work):
                store_login(settled.ca)
            if site.kind.has_guards:
                remaining += _list_remaining(site, folder, state, is_complete=feature is CheckedFeature.FAILOVER)
            else:
                remaining += _list_for_connectors(site, folder, state)
            remaining += [*readers, *plan.reminders]
            is_ready, verdict = runner.await_goal(work)
            print_stdout("", verdict)
        finally:
            show_notes(map(complete, dict.fromkeys(work.notes)), "")
            # Also if the failover is not ready yet, because a repetition no longer knows of the changes.
            if remaining:
                print_stdout("What remains:", *(line for e in remaining for line in f"  * {complete(e)}".splitlines()))
    if not is_ready:
        raise typer.Exit(ExitCode.NOT_EXACT)


def _describe(plan: Plan, readers: list[str]) -> Iterator[str]:
    yield f"The primary is {plan.primary}. {'The plan:' if plan.steps else 'Nothing is to change.'}"
    yield from (f"{number:>4}. {step.text}" for number, step in enumerate(plan.steps, 1))
    if plan.start.text:
        yield plan.start.text
    for title, lines in (("Risks:", plan.risks + readers), ("Notes:", plan.notes), ("Afterwards:", plan.reminders)):
        if lines:
            yield from (title, *(f"  * {line}" for line in lines))


def _list_remaining(site: Site, folder: Path, state: SiteState, *, is_complete: bool) -> Iterator[str]:
    from kingbus.setup.prepare.server_steps import describe_after_step
    from kingbus.setup.running.checks import name_due_proxies

    if not is_complete:
        yield "For automatic failover, repeat this command without --until."
        return
    cluster, surveys = state.cluster, {each.address: each.survey for each in state.servers}
    proxy, is_first = folder / site.kind.proxy_file, not (site.revision and cluster.is_armed)
    if is_first:
        yield f"Start HAProxy with {proxy}, and point the applications at it."
    elif site.former:
        yield f"Give each proxy {proxy}, which now lacks the old authority, and reload HAProxy."
    elif due := name_due_proxies(site, cluster):
        yield f"Give {proxy} to {due}, and reload HAProxy even if the file is the same."
    for server in site.servers:
        file = folder / site.cnf_file(server, after=True)
        if path_exists(file) and (is_first or str(server) in site.changes.new_servers):
            if survey := surveys.get(str(server)):
                yield describe_after_step(survey, str(file), list(surveys.values()))
            else:
                yield f"Add {file} to the my.cnf of {server}, which did not answer."
    yield f"Keep {folder} private, and back it up: it has the passwords and the cluster key."


def _list_for_connectors(site: Site, folder: Path, state: SiteState) -> Iterator[str]:
    from kingbus.setup.folder import folder_files, templates
    from kingbus.setup.folder.site import SNAPSHOT_PASSWORD_FILE, SNAPSHOT_USER

    file, secret = quote_shell_word(folder / site.kind.proxy_file), folder / SNAPSHOT_PASSWORD_FILE
    if site.former and path_exists(secret):
        yield f"The password of {SNAPSHOT_USER} stays. To change it, see docs/operating/managed-primary.md."
    if not state.cluster.has_readers:
        if path_exists(secret):
            account = f"--queries-as {SNAPSHOT_USER} --queries-password-file {quote_shell_word(secret)}"
            yield (
                f"Create a connector's user. Its queries run at the primary as {SNAPSHOT_USER}, which can read the "
                f"databases that it was created for.\n      kingbus user create cdc --role replication {account}"
            )
        else:
            page = "login-tokens.md" if site.login else "cdc.md"
            yield f"Create a connector's user, and an account for it that only reads: see docs/operating/{page}."
        address = templates.find_relay_bind(folder_files.read(folder, site.kind.proxy_file).decode(errors="replace"))
        yield f"Start HAProxy beside the connector, and point the connector at {address}.\n      haproxy -f {file}"
    elif site.changes:
        yield f"If the connectors' proxy has another file than {file}, replace it, and reload HAProxy."
    yield f"Keep {folder} private, and back it up: it has the passwords and the cluster key."
