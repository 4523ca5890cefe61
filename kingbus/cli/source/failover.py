"""`kingbus source candidates` and `failover`: the next source."""

import os
import sys
import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NoReturn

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
    SOURCE_REFUSED,
    Request,
    outlasts,
)
from kingbus.texts import shell_word

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminApiError
    from kingbus.inputs.addresses import Address
    from kingbus.procedures.promotion.runner import PromotionOptions

NOT_READY = 3
"""The exit code if the candidate was not ready in time."""
HOOK_FAILED = 4
"""The exit code if the relay pulls from the new source, but the hook failed."""
POLL_SECONDS = 1.0
REPORT_SECONDS = 5.0
CLOSE_SECONDS = 2
"""A candidate that lags no more than this gets the rest while the receiver waits for it."""
PROMOTE_SECONDS = 120.0
"""The default of --wait with --promote."""
PULL_SECONDS_MAX = 30.0
"""How long the hook waits for the first session with the new source."""
PULL_POLL_SECONDS = 0.05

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
            reply = _Waiting(member, request, seconds, attach).fail_over()
        else:
            reply = request.change(member.api)
        address = reply["mysql_addr"]
        if hook and options is None:
            _wait_until_pulled(member, channel, address)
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
    from kingbus.procedures.promotion.runner import NotReadyError, Promotion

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


def _wait_until_pulled(member: AnyMember, channel: str, address: str) -> None:
    """Raises KingbusError unless the relay pulls from this server soon."""
    from kingbus.admin.api.client import AdminApiError

    give_up_at = time.monotonic() + PULL_SECONDS_MAX
    while True:
        try:
            status = member.api.get_binlog_syncer_status(channel=channel)
        except AdminApiError as error:
            if not outlasts(member, error):
                raise
            why = str(error)
        else:
            if status["status"] == "running" and status["current_addr"] == address:
                return
            why = status["error"] or f"it is {status['status']} at {status['current_addr']}"
        if time.monotonic() >= give_up_at:
            raise KingbusError(
                f"the relay does not pull from {address} yet, so the hook has not run: {why}",
                hint=f"repeat the command with --to {shell_word(address)} --wait 120s",
            )
        time.sleep(PULL_POLL_SECONDS)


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


class _Waiting:
    """Checks one candidate until it is ready, and changes to it."""

    def __init__(self, member: AnyMember, request: Request, seconds: float, attach: str) -> None:
        self._member = member
        self._attach = attach
        self._has_attached = False
        self._give_up_at = time.monotonic() + seconds
        self._report_at = 0.0
        self._missing = self._trouble = ""
        self._is_unsure = False
        """A request for the change got no answer, so it may have been made."""
        self._to = request.to or self._next(request.channel)
        self._request = replace(request, to=self._to)

    def _next(self, channel: str) -> str:
        """The candidate of a failover without an address."""
        found = self._member.api.get_binlog_syncer_candidates(
            channel=channel, seconds=ASK_SECONDS_MAX
        )
        following = [each["mysql_addr"] for each in found if each["is_next"]]
        if following:
            return following[0]
        others = [each["mysql_addr"] for each in found if each["verdict"] in {"ready", "behind"}]
        raise UsageError(
            "no other candidate is stored: choose one with --to",
            hint=f"for example {others[0]}" if others else "kingbus source candidates",
        )

    def fail_over(self) -> FailoverData:
        """The cluster's reply. Raises KingbusErrors, and typer.Exit when the time is over."""
        while True:
            found = self._poll()
            before, self._missing = self._missing, _missing(found)
            if is_due(found, before=before):
                if (reply := self._change()) is not None:
                    return reply
                found = self._poll()
            if self._attach and not self._has_attached and _is_detached(found):
                _run_attach(self._attach, self._to)
                self._has_attached = True
            is_over = time.monotonic() >= self._give_up_at
            if is_over or time.monotonic() >= self._report_at:
                complain(f"kingbus: {self._described(found)}")
                self._report_at = time.monotonic() + REPORT_SECONDS
            if is_over:
                self._give_up()
            time.sleep(POLL_SECONDS)

    def _give_up(self) -> NoReturn:
        from kingbus.admin.api.client import AdminApiError

        if self._is_unsure:
            raise AdminApiError(
                f"the time is over, and it is unknown whether the relay pulls from {self._to}",
                hint="run the command again",
            )
        changed = "only --attach has run" if self._has_attached else "nothing has changed"
        complain(f"kingbus: it was not ready in time; {changed}")
        raise typer.Exit(NOT_READY)

    def _change(self) -> FailoverData | None:
        """The cluster's reply; None if it is worth waiting on."""
        from kingbus.admin.api.client import AdminApiError

        try:
            # The relay may have taken it by itself, or the request is repeated.
            return self._request.change(self._member.api, is_repeatable=True)
        except AdminApiError as error:
            if self._outlasts(error):
                self._is_unsure = True
                return None
            if error.status != SOURCE_REFUSED:
                raise
            # It may not have received the rest while the receiver waited for it.
            found = self._poll()
            if found is not None and found["verdict"] not in {"behind", "unreachable"}:
                raise
            return None

    def _outlasts(self, error: "AdminApiError") -> bool:
        self._trouble = error.explain()
        return outlasts(self._member, error)

    def _poll(self) -> CandidateData | None:
        """The candidate; None if member or leader is lost. Raises AdminApiError if it is unfit."""
        from kingbus.admin.api.client import AdminApiError

        try:
            found = self._request.compare(self._member.api)
        except AdminApiError as error:
            if not self._outlasts(error):
                raise
            return None
        if found["verdict"] == "unfit":
            raise AdminApiError(found["reason"], hint=found["hint"])
        return found

    def _described(self, found: CandidateData | None) -> str:
        if found is None:
            return f"waiting: {self._trouble}"
        if found["verdict"] == "unreachable":
            return f"waiting for {self._to}: {found['reason']}"
        if found["verdict"] != "behind":
            return f"waiting: {self._trouble}"
        if _is_undrained(found):
            return f"waiting: {found['reason']}" + (f" ({found['hint']})" if found["hint"] else "")
        missing = f"{self._to} lacks {found['missing_transactions']:,} transactions"
        behind = found["seconds_behind"]
        late = f", {behind} s behind the relay" if behind is not None else ""
        hint = f" ({found['hint']})" if found["hint"] and not self._has_attached else ""
        return f"{missing}{late}; {found['reason']}{hint}"


def _is_detached(found: CandidateData | None) -> bool:
    """Whether it lacks transactions and does not get them from the relay."""
    if found is None or found["verdict"] != "behind":
        return False
    return bool(found["missing_transactions"]) and not found["is_replica"]


def _is_undrained(found: CandidateData) -> bool:
    """Whether the old source has transactions that would be lost."""
    return found.get("code") == "undrained"


def _missing(found: CandidateData | None) -> str:
    return str(found["missing_gtid_set"]) if found is not None else ""


def is_due(found: CandidateData | None, *, before: str) -> bool:
    """Whether to change to a candidate now: it has everything, or soon will.

    While the old source is written to, a replica always lags a little. One that still lacks what it
    lacked `before` does not catch up, so the receiver need not wait for it.
    """
    if found is None or found["verdict"] == "unreachable" or _is_undrained(found):
        return False
    if found["verdict"] != "behind":
        return True
    behind = found["seconds_behind"]
    return (
        bool(before)
        and _missing(found) != before
        and behind is not None
        and behind <= CLOSE_SECONDS
    )
