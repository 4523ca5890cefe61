"""`kingbus setup apply`: shows the plan for a site, asks once, and says what remains."""

import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.cli.common import logins
from kingbus.cli.common.cluster_identity import fetch_cluster_identity
from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.option_values import read_token_option
from kingbus.cli.common.options import TokenFileOption
from kingbus.cli.common.output import print_stdout
from kingbus.cli.common.trust import read_ca_certificates
from kingbus.cli.setup.password import ask_for_account
from kingbus.cli.source.logins import AdminUserOption, TargetPasswordFileOption, parse_address_option, show_notes
from kingbus.cli.source.roles import working
from kingbus.errors import KingbusError
from kingbus.inputs.values import parse_choice
from kingbus.texts import format_proxy_advice

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient
    from kingbus.procedures.setup.apply.plan import Plan
    from kingbus.procedures.setup.site import Site
    from kingbus.servers.server import OperatorAccount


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
    target_password_file: TargetPasswordFileOption = None,
    token_file: TokenFileOption = None,
) -> None:
    """Bring the site to automatic failover, while applications keep writing.

    The command looks at the present state first, so it can be repeated at any time. It exits 0 only once the step is
    ready, and stores the login for later commands.
    """
    from kingbus.admin.api.client_tls import ClientTls
    from kingbus.procedures.readiness.shortfalls import CheckedFeature
    from kingbus.procedures.setup.apply.nodes import SiteNodes
    from kingbus.procedures.setup.apply.runner import Setup
    from kingbus.procedures.setup.site import CA_FILE, Site

    try:
        step = "failover" if until is None else parse_choice(until, ("relay", "semi-sync"))
    except ValueError as error:
        raise UsageError(f"--until {error}") from None
    excluded = [str(parse_address_option("--no-promote", each)) for each in no_promote or ()]
    site, ca = Site.load(folder), folder / CA_FILE
    tls = ClientTls(authorities=read_ca_certificates(ca, "the site's CA"), origin=str(ca))
    token = read_token_option(token_file) or site.admin.token
    operator = _with_site_tls(ask_for_account(user, target_password_file), site, folder)
    with working("") as stack:
        nodes = SiteNodes(stack, site, ca, tls, token)
        setup = Setup(site, nodes, operator, CheckedFeature(step), _say)
        state, plan = setup.plan(excluded)
        _say(*_describe(plan))
        if dry_run:
            _say("The checks have passed, and nothing was changed.")
            return
        if plan.steps and not yes:
            _confirm()
            shown, (state, plan) = plan, setup.plan(excluded)
            if not set(plan.steps) <= set(shown.steps):
                raise KingbusError("the site has changed since the plan was made", hint="repeat this command")
        setup.try_remaining_logins(state, plan)
        _store_login(nodes.api, tls.authorities, token.reveal())
        try:
            result = setup.run(state, plan)
        finally:
            show_notes(dict.fromkeys(setup.notes), "")
    _say("", result, *_list_remaining(site, folder, is_complete=until is None))
    for reminder in (*_list_proxy_gaps(site, folder, plan), *plan.reminders):
        _say(f"  * {reminder}")


def _say(*lines: str) -> None:
    print_stdout(*lines)
    sys.stdout.flush()


def _with_site_tls(operator: "OperatorAccount", site: "Site", folder: Path) -> "OperatorAccount":
    """Verify the servers as `setup prepare` did, unless the options ask for TLS themselves."""
    from kingbus.procedures.setup.site import TARGET_CA_FILE
    from kingbus.servers.login_policy import LoginPolicy

    if operator.login_policy.requires_tls:
        return operator
    ca = folder / TARGET_CA_FILE if site.target_tls.startswith("verify") else None
    return replace(operator, login_policy=LoginPolicy(tls_mode=site.target_tls, ca_file=ca))


def _describe(plan: "Plan") -> Iterator[str]:
    yield f"The primary is {plan.primary}. {'The plan:' if plan.steps else 'Nothing is to change.'}"
    yield from (f"{number:>4}. {step.text}" for number, step in enumerate(plan.steps, 1))
    for title, lines in (("Risks:", plan.risks), ("Notes:", plan.notes), ("Afterwards:", plan.reminders)):
        if lines:
            yield from (title, *(f"  * {line}" for line in lines))


def _confirm() -> None:
    if not sys.stdin.isatty():
        raise KingbusError("nothing was changed", hint="to follow this plan, add --yes")
    if not typer.confirm("Go ahead?", err=True):
        raise KingbusError("nothing was changed")


def _store_login(api: "AdminClient", authorities: str, token: str) -> None:
    login = logins.StoredClusterLogin(
        urls=(api.url,), authorities=authorities, is_own=True, token=token, identity=fetch_cluster_identity(api)
    ).copy_with_member_urls(api.get_cluster())
    file = logins.write_logins_file(logins.load_stored_logins().copy_with_login_added(login))
    _say(f"logged in to {api.url}; stored in {file}")


def _list_proxy_gaps(site: "Site", folder: Path, plan: "Plan") -> Iterator[str]:
    """Name the servers that were added after `setup prepare`, unless the operator has put them into its file."""
    from kingbus.procedures.setup.site import PROXY_FILE

    file, listed = folder / PROXY_FILE, set(map(str, site.servers))
    with suppress(OSError):
        text = file.read_text("utf-8", errors="replace")
        added = set(re.findall(r"(?m)^[ \t]*server[ \t]+(\S+)", text))
        for asked_for in re.findall(r"(?m)^[ \t]*setenv[ \t]+KINGBUS_SERVERS[ \t]+(\S+)", text):
            added &= set(asked_for.strip("\"'").split(","))
        listed |= added
    for server in sorted({plan.primary, *plan.candidates} - listed):
        yield f"{file} lacks {server}, so applications would not reach it as primary: {format_proxy_advice(server)}."


def _list_remaining(site: "Site", folder: Path, *, is_complete: bool) -> Iterator[str]:
    from kingbus.procedures.setup.site import PROXY_FILE

    yield "What remains:"
    if not is_complete:
        yield "  * For automatic failover, repeat this command without --until."
        return
    yield f"  * Start HAProxy with {folder / PROXY_FILE}, and point the applications at it."
    for server in site.servers:
        if (file := folder / site.cnf_file(server, after=True)).exists():
            yield f"  * Add {file} to the my.cnf of {server}. It needs no restart."
    yield f"  * Keep {folder} private, and back it up: it has the passwords and the cluster key."
