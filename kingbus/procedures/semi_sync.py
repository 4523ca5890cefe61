"""`kingbus source semi-sync`: switches it at the source and the relay, in an order that is safe.

On: the relay first, or commits would wait for nobody. Off: the source first, and only after the
commits that are stuck there have been ended, since switching it off would confirm them.
"""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import closing, suppress
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.api_types import SyncerStatusData
from kingbus.errors import KingbusError
from kingbus.procedures.loop import POLL_SECONDS, Loop, TimeIsOverError
from kingbus.procedures.member import Member
from kingbus.procedures.shared import rights, statements
from kingbus.procedures.shared.next_source import CONFLICT
from kingbus.procedures.shared.old_source import OldSource, end_commits, in_background
from kingbus.procedures.shared.plugin import install_semi_sync
from kingbus.procedures.shared.relay import is_safety_pending
from kingbus.servers.errors import ServerLostError, ServerRefusedError
from kingbus.servers.facts import Facts
from kingbus.servers.look import look
from kingbus.servers.semi_sync import OFF_BY_HAND, SAFE_SETTINGS
from kingbus.servers.server import Account, Server

WAIT_SECONDS: Final = 30.0
STUCK_SECONDS: Final = 1.0
"""Commits are stuck if none is acknowledged for so long."""
ANSWER_SECONDS: Final = 10.0
_NO_CONNECTION: Final = (
    "the server keeps one connection for a user with CONNECTION_ADMIN or SUPER: close the session "
    "that has it, or name the server's admin_port (MariaDB: extra_port). Logins that hang "
    "behind a waiting CREATE USER or GRANT use it up too: then kill -9 the server, and start it"
)
_NO_LOGIN: Final = (
    "if MySQL is up, a waiting CREATE USER or GRANT may block all logins: kill -9 the server, "
    "start it, and repeat this. Or switch semi-sync off in a session that is still open, which "
    "confirms the waiting commits"
)
_STILL_ASKS: Final = (
    "the relay still asks for semi-sync, because an older leader cannot switch it while it pulls. "
    "Commits do not wait. Repeat this after the upgrade"
)


class _UntoldError(KingbusError):
    """The relay has not taken the change, as when its leader steps down."""


def source_of(status: SyncerStatusData) -> str:
    """The address of the relay's source. Raises KingbusError."""
    if address := status["current_addr"] or status["mysql_addr"]:
        return address
    raise KingbusError("no source is stored", hint="store one first: kingbus source set")


def switch_on(
    member: Member, channel: str, account: Account, report: Callable[[str], None]
) -> list[str]:
    """Returns notes once the relay says that commits are safe. Raises KingbusErrors."""

    def status() -> SyncerStatusData:
        return member.api.get_binlog_syncer_status(channel=channel)

    def attached() -> str | None:
        now, semi_sync = status(), server.semi_sync()
        if now["status"] == "running" and semi_sync is not None and semi_sync.clients:
            if semi_sync.clients >= semi_sync.needed:
                return None
            return (
                f"commits would wait for {semi_sync.needed} semi-sync replicas: attach more, or "
                f"run at the source: {semi_sync.needing(semi_sync.clients)}"
            )
        return now["error"] or "the relay has not attached with semi-sync yet"

    def safe() -> str | None:
        now = status()
        if now.get("commits_are_safe") and not (now.get("known_loss") or is_safety_pending(now)):
            return None
        texts = [f"{each['text']} ({each['action']})" for each in now.get("problems", ())]
        return "; ".join(texts) or "the relay has not seen yet that commits are safe"

    before = status()
    if before["status"] == "stopped":
        raise KingbusError(
            "the receiver is stopped, so commits would wait", hint="kingbus source start"
        )
    if "commits_are_safe" not in before:  # the last wait would never end
        raise KingbusError(
            "this needs a later version of kingbus than the leader runs",
            hint="upgrade every member first",
        )
    with closing(account.at(source_of(before))) as server:
        state = look(server)
        rights.check(state, rights.SWITCH + (rights.INSTALL if state.semi_sync is None else ()))
        if state.guards:
            raise KingbusError(f"the source {state.address} is read-only, and confirms no commits")
        if not before["semi_sync"]:
            member.api.patch_binlog_syncer_config({"semi_sync": True}, channel=channel)
            report("the relay acknowledges")
        if state.semi_sync is None:
            install_semi_sync(server, state)
            report(f"installed the semi-sync plugin at {state.address}")
        _wait(member, attached, report)
        settings = protect(server)
        _wait(member, safe, report)
    report(f"semi-sync is on at {state.address}, and confirmed commits are safe")
    if state.dialect.can_persist:
        return []
    lines = (f"{name} = {value}" for name, value in settings.items())
    return [f"for its next start, put into the source's configuration: {', '.join(lines)}"]


def protect(server: Server) -> dict[str, str]:
    """Make a source's commits wait for the relay. Returns the variables that were set."""
    if (state := look(server)).semi_sync is None:
        # Setting `super_read_only` again would look like an operator's wish.
        server.perform(statements.installing(state))
        state = look(server)
    assert state.semi_sync is not None, "the plugin is installed"
    # The secondaries of a group would stop applying if they waited.
    wanted = SAFE_SETTINGS | ({"wait_no_replica": "OFF"} if state.is_in_group else {})
    settings = {name: wanted[name] for name in state.semi_sync.settings if name in wanted}
    server.perform(statements.switching_on(state, settings))
    return {state.semi_sync.variable(n): v for n, v in (settings | {"enabled": "ON"}).items()}


def switch_off(
    member: Member, channel: str, account: Account, address: str, report: Callable[[str], None]
) -> list[str]:
    """At the source, or the server at `address`, which needs one connection and no relay.

    Returns notes, and raises KingbusErrors.
    """
    asked = in_background(lambda: member.api.get_binlog_syncer_status(channel=channel))
    try:
        address = address or source_of(_answer(asked))
    except KingbusError as error:
        error.hint = f"name the source: {account.command('semi-sync', 'off', 'HOST:PORT')}"
        raise
    rejoin = account.command("rejoin", address)
    with closing(OldSource(account.at(address), report=report)) as source:
        server = source.server
        state = _log_in(server)
        is_stuck = _is_stuck(server)
        if not is_stuck:  # so there is a moment to learn whether it is still the source
            wait([asked], timeout=STUCK_SECONDS)
            is_stuck = _is_stuck(server)
        if asked.done() and not asked.exception() and _is_replaced(asked.result(), state):
            why = f"{address} was replaced, and would confirm commits that nobody gets"
            raise KingbusError(why, hint=rejoin)
        _release(server, state, is_stuck=is_stuck)
        report(f"semi-sync is off at {address}")
        notes = list(_left_at(state))
        try:
            status = _answer(asked)
        except KingbusError as error:
            if state.guards and not is_stuck:
                raise KingbusError(
                    f"{address} is read-only and no commit waited there, so it may be a replica",
                    hint="repeat this at the server to which applications write",
                ) from error
            return [*notes, _untold(error)]
        if _is_replaced(status, state):
            source.shut()
            why = f"{address} was replaced, so nobody gets what it has confirmed just now"
            raise KingbusError(why, hint=rejoin)
    if status["semi_sync"] and is_source(status, state):
        try:
            if "keeps_promotions" not in status and _stop_acknowledging(member, channel):
                return [*notes, _STILL_ASKS]
            _wait(member, lambda: _stop_acknowledging(member, channel), report)
        except _UntoldError as error:
            return [*notes, _untold(error)]
        report("the relay no longer acknowledges")
    return notes


def is_source(status: SyncerStatusData, state: Facts) -> bool:
    """Whether this server is the relay's source, under whatever address."""
    retired = {old["server_uuid"] for old in status.get("retired", ())}
    is_pulled = (status.get("source_uuid") or "").lower() == state.uuid
    return state.address == source_of(status) or (is_pulled and state.uuid not in retired)


def _is_replaced(status: SyncerStatusData, state: Facts) -> bool:
    return not is_source(status, state) and any(
        old["mysql_addr"] == state.address or old["server_uuid"] == state.uuid
        for old in status.get("retired", ())
    )


def _answer(asked: Future[SyncerStatusData]) -> SyncerStatusData:
    if not wait([asked], timeout=ANSWER_SECONDS).done:
        raise KingbusError(f"no member has answered within {ANSWER_SECONDS:g} s")
    return asked.result()


def _untold(error: KingbusError) -> str:
    return (
        f"the relay does not answer this command ({error}), so its log may still say that commits "
        "are safe, and a failover would lose those from now on. Stop the guards before you start "
        "the relay. Repeat this when it is back"
    )


def _log_in(server: Server) -> Facts:
    """Log in and read the facts, trying again while the server has no free connection.

    Each client that a full server turns away holds the reserved connection for a moment.
    """
    give_up_at = time.monotonic() + ANSWER_SECONDS
    while True:
        try:
            return look(server, is_brief=True)
        except ServerLostError as error:
            cause = getattr(error.__cause__, "original_exception", error.__cause__)
            if not isinstance(cause, ConnectionRefusedError | FileNotFoundError):
                error.hint = _NO_LOGIN
            raise
        except ServerRefusedError as error:
            if not error.is_full:
                raise
            if time.monotonic() >= give_up_at:
                error.hint = _NO_CONNECTION
                raise
        time.sleep(POLL_SECONDS)


def _release(server: Server, state: Facts, *, is_stuck: bool) -> None:
    """Switch semi-sync off at the server, after ending any stuck commits.

    A commit that begins during this is confirmed, as are all after it.
    """
    needs = rights.SWITCH + (rights.END_COMMITS if is_stuck else ())
    try:
        if is_stuck:
            _check_before_ending(server, state)
            end_commits(server)
        if state.semi_sync is not None and state.dialect.version < (8, 0):
            marker = state.semi_sync.marker
            server.ask(f"SET GLOBAL {marker} = @@GLOBAL.{marker} | {OFF_BY_HAND}")
        server.perform(statements.switching_off(state))
    except ServerRefusedError:
        with suppress(ServerLostError):  # to name the privileges that the user lacks
            server.require(needs + (rights.END_SESSIONS if is_stuck else ()))
        raise


def _check_before_ending(server: Server, state: Facts) -> None:
    """Try the privileges to switch and to see all sessions, since SHOW GRANTS may hang."""
    assert state.semi_sync is not None, "commits wait for it"
    timeout = state.semi_sync.variable("timeout")
    server.perform([f"SET GLOBAL {timeout} = @@GLOBAL.{timeout}", "SHOW ENGINE INNODB STATUS"])


def _left_at(state: Facts) -> Iterator[str]:
    if state.semi_sync is not None:
        enabled = state.semi_sync.variable("enabled")
        if state.configures_semi_sync:
            yield (
                f"{enabled} = OFF stays persisted, to override the server's configuration. Once "
                f"that does not set it, run there: RESET PERSIST {enabled}"
            )
        else:
            yield f"if the server's configuration sets {enabled}, remove it before the next start"
    if state.guards:
        opening = "; ".join(statements.opening(state))
        yield f"{state.address} is read-only; only if it is the primary, run there: {opening}"


def _is_stuck(server: Server) -> bool:
    before = server.semi_sync()
    if before is None or not before.waiting:
        return False
    time.sleep(STUCK_SECONDS)
    now = server.semi_sync()
    return now is not None and bool(now.waiting) and now.acknowledged == before.acknowledged


def _stop_acknowledging(member: Member, channel: str) -> str | None:
    try:
        member.api.patch_binlog_syncer_config(
            {"semi_sync": False}, channel=channel, seconds=ANSWER_SECONDS
        )
    except AdminApiError as error:
        if error.status != CONFLICT:
            raise _UntoldError(str(error)) from error
        return "the relay has not seen yet that semi-sync is off"
    return None


def _wait(member: Member, turn: Callable[[], str | None], report: Callable[[str], None]) -> None:
    try:
        Loop(member, WAIT_SECONDS, report, quiet=5.0).run(turn)
    except TimeIsOverError as error:
        raise KingbusError(f"the time is over: {error}", hint="repeating is safe") from error
