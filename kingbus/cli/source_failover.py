"""`kingbus source candidates` and `failover`: the next source."""

import os
import sys
import time
from contextlib import ExitStack
from typing import TYPE_CHECKING, Annotated, Any, NoReturn

import typer

from kingbus.cli.any_member import AnyMember
from kingbus.cli.common import (
    DEFAULT_ADMIN_URL,
    Admin,
    Channel,
    Json,
    TokenFile,
    UsageError,
    client,
    complain,
    of_channel,
    query_of,
    say,
    seconds_of,
    show_json,
    show_table,
)

if TYPE_CHECKING:
    from kingbus.admin.client import AdminApiError, AdminClient

NOT_READY = 3
"""The exit code if the candidate was not ready in time."""
HOOK_FAILED = 4
"""The exit code if the relay pulls from the new source, but the hook failed."""
LOOK_SECONDS = 1.0
REPORT_SECONDS = 5.0
CLOSE_SECONDS = 2
"""A candidate that lags no more than this gets the rest while the receiver waits for it."""
ASK_SECONDS_MAX = 30.0
UNAVAILABLE = 503
SOURCE_REFUSED = 502
NO_REPLY = 0

_COLUMNS = {
    "mysql_addr": "address",
    "verdict": "verdict",
    "behind": "behind",
    "missing_transactions": "missing",
    "extra_transactions": "extra",
    "version": "version",
}


def candidates(
    channel: Channel = "",
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
    as_json: Json = False,
) -> None:
    """Compare what the stored candidates and the attached replicas have with the relay."""
    with client(admin, token_file, asks_others=True) as api:
        found = _compared(api, channel)
    if as_json:
        show_json(found)
        return
    show_table([_row(each) for each in found], _COLUMNS)
    for each in found:
        sets = {"lacks": each["missing_gtid_set"], "alone has": each["extra_gtid_set"]}
        told = [f"{what} {gtids}" for what, gtids in sets.items() if gtids]
        for text in (*told, each["reason"], each["hint"]):
            if text:
                say(f"{each['mysql_addr']}: {text.removeprefix(each['mysql_addr'] + ': ')}")


def failover(
    to: Annotated[str, typer.Option("--to", help="HOST:PORT (default: the next candidate).")] = "",
    wait: Annotated[
        str,
        typer.Option(
            "--wait",
            help="Let the candidate catch up from the relay first, at most this long (120s, 10m).",
        ),
    ] = "",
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
            help="A shell command to run here afterwards, such as one that promotes the server. "
            "It gets NEW_SOURCE_HOST and NEW_SOURCE_PORT.",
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
    if attach and not seconds:
        raise UsageError("--attach needs --wait")
    if seconds:
        with ExitStack() as stack:
            member = AnyMember(stack, admin, token_file)
            facts = _Waiting(member, channel, to, seconds, attach).fail_over()
    else:
        with client(admin, token_file, asks_others=True) as api:
            facts = _fail_over(api, channel, to)
    if as_json:
        show_json(facts)
    else:
        say(f"pulling from {facts['mysql_addr']}")
        for note in facts["notes"]:
            complain(f"kingbus: note: {note}")
    address = facts["mysql_addr"]
    if hook and (status := _run_hook(hook, address)):
        complain(f"kingbus: the relay pulls from {address}, but the hook ended with {status}")
        raise typer.Exit(HOOK_FAILED)


def _run_hook(command: str, address: str) -> int:
    """Its exit code. Its output goes to standard error, so that `--json` stays readable."""
    import subprocess

    from kingbus.addresses import Address

    new = Address.parse(address)
    environment = {**os.environ, "NEW_SOURCE_HOST": new.host, "NEW_SOURCE_PORT": str(new.port)}
    sys.stdout.flush()
    return subprocess.call(command, shell=True, env=environment, stdout=2)  # noqa: S602


def _fail_over(api: "AdminClient", channel: str, to: str) -> dict[str, Any]:
    body = of_channel(channel, {"to": to} if to else {})
    facts: dict[str, Any] = api.ask("PUT", "/binlog/syncer/failover", body)
    return facts


def _compared(api: "AdminClient", channel: str, **only: str) -> list[dict[str, Any]]:
    path = "/binlog/syncer/candidates" + query_of(channel, **only)
    found: list[dict[str, Any]] = api.ask("GET", path, seconds=ASK_SECONDS_MAX)
    return found


def _row(candidate: dict[str, Any]) -> dict[str, Any]:
    seconds = candidate["seconds_behind"]
    row = candidate | {"behind": None if seconds is None else f"{seconds} s"}
    if candidate["version"] is None:  # it has not answered
        row |= {"missing_transactions": None, "extra_transactions": None}
    return row


class _Waiting:
    """Checks one candidate until it is ready, and changes to it."""

    def __init__(
        self, member: AnyMember, channel: str, to: str, seconds: float, attach: str
    ) -> None:
        self._member = member
        self._attach = attach
        self._has_attached = False
        self._channel = channel
        self._give_up_at = time.monotonic() + seconds
        self._tell_at = 0.0
        self._missing = self._trouble = ""
        self._is_unsure = False
        """A request for the change got no answer, so it may have been made."""
        self._to = to or self._next()

    def _next(self) -> str:
        """The candidate of a failover without an address."""
        found = _compared(self._member.api, self._channel)
        following = [str(each["mysql_addr"]) for each in found if each["is_next"]]
        if following:
            return following[0]
        others = [each["mysql_addr"] for each in found if each["verdict"] in {"ready", "behind"}]
        raise UsageError(
            "no other candidate is stored: choose one with --to",
            hint=f"for example {others[0]}" if others else "kingbus source candidates",
        )

    def fail_over(self) -> dict[str, Any]:
        """The cluster's reply. Raises KingbusErrors, and typer.Exit when the time is over."""
        while True:
            found = self._look()
            before, self._missing = self._missing, _missing(found)
            if is_due(found, before=before):
                if (facts := self._change()) is not None:
                    return facts
                found = self._look()
            if self._attach and not self._has_attached and _is_detached(found):
                self._run_attach()
            is_over = time.monotonic() >= self._give_up_at
            if is_over or time.monotonic() >= self._tell_at:
                complain(f"kingbus: {self._described(found)}")
                self._tell_at = time.monotonic() + REPORT_SECONDS
            if is_over:
                self._give_up()
            time.sleep(LOOK_SECONDS)

    def _run_attach(self) -> None:
        complain(f"kingbus: attaching {self._to} to the relay")
        if status := _run_hook(self._attach, self._to):
            complain(f"kingbus: --attach ended with {status}; the relay keeps its source")
            raise typer.Exit(1)
        self._has_attached = True

    def _give_up(self) -> NoReturn:
        from kingbus.admin.client import AdminApiError

        if self._is_unsure:
            raise AdminApiError(
                f"the time is over, and it is unknown whether the relay pulls from {self._to}",
                hint="run the command again",
            )
        changed = "only --attach has run" if self._has_attached else "nothing has changed"
        complain(f"kingbus: it was not ready in time; {changed}")
        raise typer.Exit(NOT_READY)

    def _change(self) -> dict[str, Any] | None:
        """The cluster's reply; None if it is worth waiting on."""
        from kingbus.admin.client import AdminApiError

        try:
            return _fail_over(self._member.api, self._channel, self._to)
        except AdminApiError as error:
            if "already pulls from" in str(error):
                # The relay took it by itself, or the request is repeated.
                return {"mysql_addr": self._to, "notes": []}
            if self._outlasts(error):
                self._is_unsure = True
                return None
            if error.status != SOURCE_REFUSED:
                raise
            # It may not have received the rest while the receiver waited for it.
            found = self._look()
            if found is not None and found["verdict"] not in {"behind", "unreachable"}:
                raise
            return None

    def _outlasts(self, error: "AdminApiError") -> bool:
        """Whether to go on: the leader is lost, or the member is and another one answers."""
        if error.status not in {NO_REPLY, UNAVAILABLE}:
            return False
        self._trouble = str(error)
        return self._member.change() or error.status == UNAVAILABLE

    def _look(self) -> dict[str, Any] | None:
        """The candidate; None if member or leader is lost. Raises AdminApiError if it is unfit."""
        from kingbus.admin.client import AdminApiError

        try:
            (found,) = _compared(self._member.api, self._channel, to=self._to)
        except AdminApiError as error:
            if not self._outlasts(error):
                raise
            return None
        if found["verdict"] == "unfit":
            raise AdminApiError(found["reason"], hint=found["hint"])
        return found

    def _described(self, found: dict[str, Any] | None) -> str:
        if found is None:
            return f"waiting: {self._trouble}"
        if found["verdict"] == "unreachable":
            return f"waiting for {self._to}: {found['reason']}"
        if found["verdict"] != "behind":
            return f"waiting: {self._trouble}"
        missing = f"{self._to} lacks {found['missing_transactions']:,} transactions"
        behind = found["seconds_behind"]
        late = f", {behind} s behind the relay" if behind is not None else ""
        hint = f" ({found['hint']})" if found["hint"] and not self._has_attached else ""
        return f"{missing}{late}; {found['reason']}{hint}"


def _is_detached(found: dict[str, Any] | None) -> bool:
    """Whether it lacks transactions and does not get them from the relay."""
    return found is not None and found["verdict"] == "behind" and not found["is_replica"]


def _missing(found: dict[str, Any] | None) -> str:
    return str(found["missing_gtid_set"]) if found is not None else ""


def is_due(found: dict[str, Any] | None, *, before: str) -> bool:
    """Whether to change to a candidate now: it has everything, or soon will.

    While the old source is written to, a replica always lags a little. One that still lacks what it
    lacked `before` does not catch up, so the receiver need not wait for it.
    """
    if found is None or found["verdict"] == "unreachable":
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
