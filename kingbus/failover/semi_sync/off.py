"""Implements `kingbus source semi-sync off`, the emergency command that lets the source commit without waiting for the
relay's acknowledgements.

The relay and the guards are warned first, so that no failover assumes that the relay has every commit. Sessions with
hanging commits are killed before semi-sync is switched off, because switching it off would report those commits as
successful to their clients.
"""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import closing, suppress
from functools import partial
from http import HTTPStatus
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import SyncerStatusData, UnsafeCommits
from kingbus.base.background import run_in_daemon_thread
from kingbus.base.errors import KingbusError
from kingbus.base.problems import ProblemCode
from kingbus.failover.channel import locks
from kingbus.failover.semi_sync.on import poll_until_semi_sync_ready
from kingbus.failover.shared import rights, statements
from kingbus.failover.shared.loop import POLL_INTERVAL_SECONDS_MIN
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.old_source import OldSourceController, kill_committing_sessions
from kingbus.failover.shared.relay import get_source_address, is_relay_source
from kingbus.mysql.servers.errors import ServerConnectionLostError, ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.semi_sync import TRACE_LEVEL_OPERATOR_DISABLED_BIT
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.relay.state.choice import select_gtids_written_by

STUCK_COMMIT_SECONDS: Final = 1.0
"""Commits that wait for semi-sync are considered to hang if the source receives no acknowledgement for this many
seconds.
"""
RESPONSE_TIMEOUT_SECONDS: Final = 10.0
_ASK_AGAIN_SECONDS: Final = 1.0
_NO_FREE_CONNECTION_HINT: Final = (
    "the server keeps one connection for a user with CONNECTION_ADMIN or SUPER: close the session "
    "that has it, or name the server's admin_port (MariaDB: extra_port). Logins that hang "
    "behind a waiting CREATE USER or GRANT use it up too: then kill -9 the server, and start it"
)
_LOGIN_HANGS_HINT: Final = (
    "if MySQL is up, a waiting CREATE USER or GRANT may block all logins: kill -9 the server, start it, and repeat "
    "this. Or switch semi-sync off in a session that is still open, which confirms the waiting commits"
)


class _RelayNotUpdatedError(KingbusError):
    """The relay has not accepted the change of its semi-sync setting, for example because its leader stepped down."""


def disable_semi_sync_replication(
    member: ClusterConnection,
    channel: str,
    account: OperatorAccount,
    address: str,
    report: Callable[[str], None],
    warn: Callable[[str], None] = lambda _: None,
) -> list[str]:
    """Switch semi-sync off at the server at `address`, or at the relay's source if `address` is empty.

    With an address, this needs only one database connection and works while the relay is down. Returns notes for the
    operator, and raises KingbusError on failure.
    """
    ask = partial(run_in_daemon_thread, lambda: member.api.get_binlog_syncer_status(channel=channel))
    asked = ask()
    try:
        address = address or get_source_address(_wait_for_syncer_status(asked))
    except KingbusError as error:
        error.hint = f"name the source: {account.command('semi-sync', 'off', 'HOST:PORT')}"
        raise
    rejoin = account.command("rejoin", address)
    with closing(OldSourceController(account.create_server_connection(address), report=report)) as source:
        server = source.server
        state = _log_in_and_read_server_state(server)
        server.execute_ignoring_errors(f"DO GET_LOCK('{locks.SEMI_SYNC_OFF_LOCK_NAME}', 0)")
        notice_until = time.monotonic() + locks.GUARD_WARNING_SECONDS
        silent_until = time.monotonic() + locks.RELAY_SILENCE_SECONDS
        is_stuck = _are_commits_stuck(server)
        # No commit is blocked, so there is time to wait briefly for the relay's status, which shows whether a failover
        # has replaced this server.
        if not is_stuck:
            wait([asked], timeout=STUCK_COMMIT_SECONDS)
            is_stuck = _are_commits_stuck(server)
        if _get_answer(asked) is None:
            if not is_stuck:
                _check_server_is_not_replica(server, state)
            asked = _keep_asking(asked, ask, silent_until, warn)
            if _get_answer(asked) is not None:
                is_stuck = _are_commits_stuck(server)
        known = _get_answer(asked)
        if known is not None and _is_former_source(known, state):
            raise _make_replaced_source_error(address, rejoin)
        try:
            is_told = known is not None and _record_commits_are_unprotected(member, channel, known, state)
        except AdminApiError as error:
            raise _make_replaced_source_error(address, rejoin) from error
        # If the relay could not record that semi-sync is being switched off, the named lock at the source is the only
        # warning to the guards, so hold it long enough for their next poll. Wait even if semi-sync is already off,
        # because applications resume writing next.
        if not is_told:
            time.sleep(max(0.0, notice_until - time.monotonic()))
            is_stuck = is_stuck or _are_commits_stuck(server)
        _disable_semi_sync(server, state, is_stuck=is_stuck)
        report(f"semi-sync is off at {address}")
        notes = list(_advise_after_semi_sync_off(state))
        try:
            status = _wait_for_syncer_status(asked)
        except KingbusError as error:
            return [*notes, _relay_not_updated_note(error)]
        if _is_former_source(status, state):
            source.force_read_only()
            why = f"{address} was replaced, so nobody gets what it has confirmed just now"
            raise KingbusError(why, hint=rejoin)
    was_on = status["semi_sync"] or (state.semi_sync is not None and state.semi_sync.is_enabled)
    if was_on and is_relay_source(status, state):
        # Without this report, the leader still tells what it sees.
        with suppress(AdminApiError):
            member.api.post_events_semi_sync_off(
                {"address": get_source_address(status), "commits_hung": is_stuck},
                channel=channel,
                seconds=locks.GUARD_WARNING_SECONDS,
            )
    is_held = any(each["code"] == ProblemCode.FOUNDER_UNHEARD for each in status["problems"])
    if (status["semi_sync"] or is_held) and is_relay_source(status, state):
        try:
            poll_until_semi_sync_ready(member, lambda: _disable_relay_semi_sync(member, channel), report)
        except _RelayNotUpdatedError as error:
            return [*notes, _relay_not_updated_note(error)]
        report("the relay no longer acknowledges commits as a semi-sync replica")
    return notes


def _get_answer(asked: Future[SyncerStatusData]) -> SyncerStatusData | None:
    return asked.result() if asked.done() and not asked.exception() else None


def _keep_asking(
    asked: Future[SyncerStatusData],
    ask: Callable[[], Future[SyncerStatusData]],
    until: float,
    warn: Callable[[str], None],
) -> Future[SyncerStatusData]:
    """Repeat the question until the relay answers or the time is up, and return the last attempt."""
    wait([asked], timeout=_ASK_AGAIN_SECONDS)
    if _get_answer(asked) is None and (left := until - time.monotonic()) >= 1:
        warn(f"waiting up to {left:.0f} s for the relay, so that no guard can overlook this change")
    while _get_answer(asked) is None and (left := until - time.monotonic()) > 0:
        if asked.done():
            time.sleep(min(left, _ASK_AGAIN_SECONDS))
            if left <= _ASK_AGAIN_SECONDS:
                break
            asked = ask()
        wait([asked], timeout=max(0.0, until - time.monotonic()))
    return asked


def _make_replaced_source_error(address: str, rejoin: str) -> KingbusError:
    why = f"{address} was replaced, and would confirm commits that nobody gets"
    return KingbusError(why, hint=rejoin)


def _check_server_is_not_replica(server: AdminServerConnection, state: DatabaseServerFacts) -> None:
    """Raise KingbusError if the server is read-only and replicates, because the operator has then probably named a
    replica instead of the source. Being read-only is not enough, since a restarted source is read-only too.
    """
    links = []
    if state.guards:
        # Ignore a refusal, because the user may lack the privilege to list replication channels.
        with suppress(ServerRefusedError):
            links = [link for link in server.replica_status() if link.applies]
    # Ignore a running replication channel that has never connected if this server has written transactions of its own,
    # because a source may have such a leftover channel.
    has_written = bool(select_gtids_written_by(state.uuid, state.executed))
    if links := [link for link in links if link.source_id or not has_written]:
        raise KingbusError(
            f"{state.address} is read-only and replicates from {links[0].address}, so it may be a "
            "replica. Nothing was changed",
            hint="repeat this at the server to which applications write, which is the source",
        )


def _record_commits_are_unprotected(
    member: ClusterConnection, channel: str, status: SyncerStatusData, state: DatabaseServerFacts
) -> bool:
    """Record in the cluster that the source is about to confirm commits without waiting for the relay, so that no
    failover assumes the relay has all commits. Return False if the request failed.

    Raises AdminApiError if the relay has just changed to another source.
    """
    if not (status["semi_sync"] and is_relay_source(status, state)):
        return True
    body: UnsafeCommits = {"source": get_source_address(status), "reason": "an operator has switched semi-sync off"}
    try:
        member.api.put_binlog_syncer_unsafe(body, channel=channel, seconds=locks.GUARD_WARNING_SECONDS)
    except AdminApiError as error:
        if error.status == HTTPStatus.CONFLICT:
            raise
        return False
    return True


def _is_former_source(status: SyncerStatusData, state: DatabaseServerFacts) -> bool:
    return not is_relay_source(status, state) and any(
        old["mysql_addr"] == state.address or old["server_uuid"] == state.uuid for old in status["retired"]
    )


def _wait_for_syncer_status(asked: Future[SyncerStatusData]) -> SyncerStatusData:
    if not wait([asked], timeout=RESPONSE_TIMEOUT_SECONDS).done:
        raise KingbusError(f"no member has answered within {RESPONSE_TIMEOUT_SECONDS:g} s")
    return asked.result()


def _relay_not_updated_note(error: KingbusError) -> str:
    return (
        f"the relay does not answer this command ({error}). Semi-sync is off at the source, but the cluster may still "
        "assume that the relay has every confirmed commit. Repeat this command while the relay is up, so that the "
        "cluster learns of the change. Until then, a failover can lose commits. Guards that are watching the source "
        "now will start no failover. Any other guard may start one if the relay is running and is only cut off from "
        "the source"
    )


def _log_in_and_read_server_state(server: AdminServerConnection) -> DatabaseServerFacts:
    """Log in and read the server's state, retrying while the server has no free connection.

    Retrying helps because each client that a full server rejects occupies the reserved connection for a moment.
    """
    give_up_at = time.monotonic() + RESPONSE_TIMEOUT_SECONDS
    while True:
        try:
            return look(server, is_brief=True)
        except ServerConnectionLostError as error:
            if not error.is_down:
                error.hint = _LOGIN_HANGS_HINT
            raise
        except ServerRefusedError as error:
            if not error.is_full:
                raise
            if time.monotonic() >= give_up_at:
                error.hint = _NO_FREE_CONNECTION_HINT
                raise
        time.sleep(POLL_INTERVAL_SECONDS_MIN)


def _disable_semi_sync(server: AdminServerConnection, state: DatabaseServerFacts, *, is_stuck: bool) -> None:
    """Switch semi-sync off at the server. If commits hang waiting for an acknowledgement (`is_stuck`), first kill their
    sessions, so that their clients are not told that they succeeded.

    A commit that begins while this function runs succeeds normally, like all later commits.
    """
    needs = rights.SEMI_SYNC_SWITCH_PRIVILEGES + (rights.KILL_COMMITS_PRIVILEGES if is_stuck else ())
    try:
        if is_stuck:
            _check_kill_privileges(server, state)
            kill_committing_sessions(server)
        if state.semi_sync is not None and state.dialect.version < (8, 0):
            marker = state.semi_sync.trace_level_variable_name
            server.ask(f"SET GLOBAL {marker} = @@GLOBAL.{marker} | {TRACE_LEVEL_OPERATOR_DISABLED_BIT}")
        server.execute_statements(statements.disable_semi_sync_statements(state))
    except ServerRefusedError:
        # Check the grants, so that the error names the privileges that the user lacks.
        with suppress(ServerConnectionLostError):
            server.require_privileges(needs + (rights.KILL_SESSIONS_PRIVILEGES if is_stuck else ()))
        raise


def _check_kill_privileges(server: AdminServerConnection, state: DatabaseServerFacts) -> None:
    """Check that the user may switch semi-sync and see all sessions, by running harmless statements. SHOW GRANTS is
    avoided because it may hang.
    """
    assert state.semi_sync is not None, "commits wait for it"
    timeout = state.semi_sync.variable_name_for("timeout")
    server.execute_statements([f"SET GLOBAL {timeout} = @@GLOBAL.{timeout}", "SHOW ENGINE INNODB STATUS"])


def _advise_after_semi_sync_off(state: DatabaseServerFacts) -> Iterator[str]:
    if state.semi_sync is not None:
        enabled = state.semi_sync.variable_name_for("enabled")
        if state.configures_semi_sync:
            yield (
                f"{enabled} = OFF stays persisted, to override the server's configuration file. After removing the "
                f"setting from that file, run on the server: RESET PERSIST {enabled}"
            )
        else:
            yield f"if the server's configuration sets {enabled}, remove it before the next start"
    if state.guards:
        opening = "; ".join(statements.make_writable_statements(state))
        yield (
            f"{state.address} is read-only, as any server is after a restart. If it is the one to "
            f"which applications write, make it writable there: {opening}"
        )


def _are_commits_stuck(server: AdminServerConnection) -> bool:
    before = server.semi_sync()
    if before is None or not before.waiting:
        return False
    time.sleep(STUCK_COMMIT_SECONDS)
    now = server.semi_sync()
    return now is not None and bool(now.waiting) and now.acknowledged == before.acknowledged


def _disable_relay_semi_sync(member: ClusterConnection, channel: str) -> str | None:
    try:
        member.api.patch_binlog_syncer_config({"semi_sync": False}, channel=channel, seconds=RESPONSE_TIMEOUT_SECONDS)
    except AdminApiError as error:
        if error.status != HTTPStatus.CONFLICT:
            raise _RelayNotUpdatedError(str(error)) from error
        return "the relay has not seen yet that semi-sync is off"
    return None
