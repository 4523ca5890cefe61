"""`kingbus source candidates` and `failover`: the next source."""

import os
import sys
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.api_types import CandidateData, FailoverData
from kingbus.cli.common.any_member import AnyMember
from kingbus.cli.common.connection import client
from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.option_values import password, seconds_of
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, Admin, Channel, Json, TokenFile
from kingbus.cli.common.output import complain, say, show_json, show_table
from kingbus.errors import KingbusError
from kingbus.procedures.promotion.next_source import (
    ASK_SECONDS_MAX,
    Request,
)

if TYPE_CHECKING:
    from kingbus.inputs.addresses import Address
    from kingbus.procedures.promotion.runner import PromotionOptions

NOT_READY = 3
"""The exit code if the candidate was not ready in time."""
HOOK_FAILED = 4
"""The exit code if the relay pulls from the new source, but the hook failed."""
PROMOTE_SECONDS = 120.0
"""The default of --wait with --promote."""

_COLUMNS = {
    "mysql_addr": "address",
    "verdict": "verdict",
    "behind": "behind",
    "missing_transactions": "missing",
    "extra_transactions": "extra",
    "version": "version",
}


def candidates(
    to: Annotated[
        str, typer.Option("--to", help="Log in at this HOST:PORT, and compare only that server.")
    ] = "",
    send_password: Annotated[
        bool,
        typer.Option(
            "--send-password",
            help="With --to: let the server have the source's password if it asks for it.",
        ),
    ] = False,
    channel: Channel = "",
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
    as_json: Json = False,
) -> None:
    """Compare what the stored candidates have with the relay, and list the attached replicas."""
    if send_password and not to:
        raise UsageError("--send-password needs --to")
    with client(admin, token_file) as api:
        found = api.get_binlog_syncer_candidates(
            to=to or None,
            send_password=send_password or None,
            channel=channel,
            seconds=ASK_SECONDS_MAX,
        )
    if as_json:
        show_json(found)
        return
    show_table([_row(each) for each in found], _COLUMNS)
    for each in found:
        sets = {"lacks": each["missing_gtid_set"], "alone has": each["extra_gtid_set"]}
        differences = [f"{what} {gtids}" for what, gtids in sets.items() if gtids]
        for text in (*differences, each["reason"], each["hint"]):
            if text:
                say(f"{each['mysql_addr']}: {text.removeprefix(each['mysql_addr'] + ': ')}")


def failover(
    to: Annotated[str, typer.Option("--to", help="HOST:PORT (default: the next candidate).")] = "",
    promote: Annotated[
        str | None,
        typer.Option(
            "--promote",
            metavar="USER",
            help="Do the whole failover, logged in to both servers as this user: make the old "
            "source read-only, and the new one detached and writable, with semi-sync as it was.",
        ),
    ] = None,
    target_password_file: Annotated[
        Path | None,
        typer.Option(
            "--target-password-file",
            help="File with the password for --promote (or KINGBUS_TARGET_PASSWORD).",
        ),
    ] = None,
    listener: Annotated[
        list[str] | None,
        typer.Option(
            "--listener",
            help="With --promote: HOST:PORT where the candidate reaches the relay, if it has to be "
            "attached (default: every member's listener).",
        ),
    ] = None,
    wait: Annotated[
        str,
        typer.Option(
            "--wait",
            help="Let the relay drain the old source and the candidate catch up first, at most "
            "this long (120s, 10m; with --promote by default 120s).",
        ),
    ] = "",
    accept_errant: Annotated[
        str,
        typer.Option(
            "--accept-errant",
            metavar="SET",
            help="Relay these transactions, which only the candidate has, to all replicas.",
        ),
    ] = "",
    accept_loss: Annotated[
        bool,
        typer.Option("--accept-loss", help="Go on without what only the old source has."),
    ] = False,
    accept_unproven: Annotated[
        bool,
        typer.Option(
            "--accept-unproven",
            help="Go on although no transaction of the candidate can be compared with the relay's.",
        ),
    ] = False,
    attach: Annotated[
        str,
        typer.Option(
            "--attach",
            help="With --wait: a shell command to run here once if the candidate is behind and "
            "does not replicate from the relay. It gets NEW_SOURCE_HOST and NEW_SOURCE_PORT.",
        ),
    ] = "",
    hook: Annotated[
        str,
        typer.Option(
            "--hook",
            help="A shell command to run here once the relay pulls from the new source, such as "
            "one that moves the applications. It gets NEW_SOURCE_HOST and NEW_SOURCE_PORT.",
        ),
    ] = "",
    channel: Channel = "",
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
    as_json: Json = False,
) -> None:
    """Pull from another source once it has everything in the relay.

    Exit code 3: it was not ready within --wait; the source is the same. 4: only --hook failed.
    """
    seconds = seconds_of("--wait", wait) if wait else 0.0
    request = Request(
        to=to and str(_address("--to", to)),
        channel=channel,
        accept_errant=accept_errant,
        accept_loss=accept_loss,
        accept_unproven=accept_unproven,
    )
    if promote is None and (target_password_file is not None or listener):
        raise UsageError("--target-password-file and --listener need --promote")
    if attach and not seconds and promote is None:
        raise UsageError("--attach needs --wait")
    options = None
    if promote is not None:
        seconds = seconds if wait else PROMOTE_SECONDS
        options = _promotion_options(
            request, promote, target_password_file, listener or [], attach, seconds
        )
    with ExitStack() as stack:
        member = AnyMember(stack, admin, token_file)
        if options is not None:
            reply = _promote(member, options, as_json=as_json)
        elif seconds:
            reply = _wait_and_change(member, request, seconds, attach)
        else:
            reply = request.change(member.api)
        address = reply["mysql_addr"]
        if hook and options is None:
            from kingbus.procedures.promotion.relay_only import wait_until_pulled

            wait_until_pulled(member, channel, address)
    if as_json:
        show_json(reply)
    else:
        say(f"pulling from {address}")
        _show_notes(reply["notes"])
    if hook and (status := _run_hook(hook, address)):
        complain(f"kingbus: the relay pulls from {address}, but the hook ended with {status}")
        raise typer.Exit(HOOK_FAILED)


def _show_notes(notes: list[str]) -> None:
    for note in notes:
        complain(f"kingbus: note: {note}")


def _address(option: str, text: str) -> "Address":
    from kingbus.inputs.addresses import LISTENER_PORT, SOURCE_PORT, Address

    try:
        return Address.entered(text, port=SOURCE_PORT if option == "--to" else LISTENER_PORT)
    except ValueError as error:
        raise UsageError(f"{option}: {error}") from None


def _promotion_options(
    request: Request,
    user: str,
    file: Path | None,
    listeners: list[str],
    attach: str,
    seconds: float,
) -> "PromotionOptions":
    if not user:  # as from an unset variable in a script
        raise UsageError("--promote needs the name of a user")
    if not request.to:
        raise UsageError(
            "--promote needs --to, so that repeating the command promotes the same server",
            hint="kingbus source candidates",
        )
    from kingbus.procedures.promotion.runner import PromotionOptions
    from kingbus.security.secrets import Secret

    to = str(_address("--to", request.to))
    return PromotionOptions(
        request=replace(request, to=to),
        user=user,
        password=Secret(password(file, "KINGBUS_TARGET_PASSWORD") or ""),
        seconds=seconds,
        listeners=[_address("--listener", each) for each in listeners],
        attach=(lambda: _run_attach(attach, to)) if attach else None,
    )


def _promote(member: AnyMember, options: "PromotionOptions", *, as_json: bool) -> FailoverData:
    from kingbus.procedures.promotion.loop import NotReadyError
    from kingbus.procedures.promotion.runner import Promotion

    promotion = Promotion(member, options, complain if as_json else say)
    try:
        promotion.run()
    except (KingbusError, KeyboardInterrupt) as error:
        complain(
            f"kingbus: {error.explain() if isinstance(error, KingbusError) else 'interrupted'}"
        )
        _show_notes(promotion.notes)
        raise typer.Exit(NOT_READY if isinstance(error, NotReadyError) else 1) from error
    return {"mysql_addr": options.request.to, "notes": list(dict.fromkeys(promotion.notes))}


def _wait_and_change(
    member: AnyMember, request: Request, seconds: float, attach: str
) -> FailoverData:
    from kingbus.procedures.promotion.loop import NotReadyError
    from kingbus.procedures.promotion.relay_only import RelayFailover

    to = request.to or _next_candidate(member, request.channel)
    try:
        return RelayFailover(
            member,
            replace(request, to=to),
            seconds=seconds,
            attach=(lambda: _run_attach(attach, to)) if attach else None,
            report=lambda line: complain(f"kingbus: {line}"),
        ).run()
    except NotReadyError as error:
        complain(f"kingbus: {error.explain()}")
        raise typer.Exit(NOT_READY) from error


def _next_candidate(member: AnyMember, channel: str) -> str:
    """The candidate of a failover without an address."""
    found = member.api.get_binlog_syncer_candidates(channel=channel, seconds=ASK_SECONDS_MAX)
    if following := [server["mysql_addr"] for server in found if server["is_next"]]:
        return following[0]
    fit = [server["mysql_addr"] for server in found if server["verdict"] in {"ready", "behind"}]
    raise UsageError(
        "no other candidate is stored: choose one with --to",
        hint=f"for example {fit[0]}" if fit else "kingbus source candidates",
    )


def _run_attach(command: str, address: str) -> None:
    complain(f"kingbus: attaching {address} to the relay")
    if status := _run_hook(command, address):
        raise KingbusError(f"--attach ended with {status}; the relay keeps its source")


def _run_hook(command: str, address: str) -> int:
    """Its exit code. Its output goes to standard error, so that `--json` stays readable."""
    import subprocess

    from kingbus.inputs.addresses import Address

    new = Address.parse(address)
    environment = {**os.environ, "NEW_SOURCE_HOST": new.host, "NEW_SOURCE_PORT": str(new.port)}
    sys.stdout.flush()
    return subprocess.call(command, shell=True, env=environment, stdout=2)  # noqa: S602


def _row(candidate: CandidateData) -> dict[str, object]:
    seconds = candidate["seconds_behind"]
    row: dict[str, object] = {**candidate, "behind": None if seconds is None else f"{seconds} s"}
    if candidate["version"] is None:  # it has not answered
        row |= {"missing_transactions": None, "extra_transactions": None}
    return row
