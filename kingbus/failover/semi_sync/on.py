"""Implements `kingbus source semi-sync on`, which makes the source's commits wait for the relay's acknowledgement.

Acknowledgements are enabled at the relay first, because commits would otherwise hang. The source's long semi-sync
timeout is set last, once an acknowledgement from the relay has arrived.

The semi-sync plugin is installed if need be, which also works at a server that is read-only.

A trial shows whether the relay's semi-sync acknowledgements reach the source, before commits are made to depend on
them. A proxy such as MySQL Router forwards the binlog stream, but not the acknowledgements that the relay sends back.
MySQL counts only the commits that acknowledgements release, so the trial needs a commit that waits, and gives it a
short timeout.
"""

import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from typing import Final

from kingbus.base.api_types import InstanceData, SyncerStatusData
from kingbus.base.errors import KingbusError
from kingbus.base.problems import ProblemCode
from kingbus.failover.shared import rights, statements
from kingbus.failover.shared.loop import DeadlinePassedError, PollingLoop
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.relay import get_source_address, is_commit_safety_unrecorded, record_source_start_time
from kingbus.failover.shared.relay_accounts import (
    describe_unchecked_server,
    grant_reserved_connection,
    list_further_warnings,
)
from kingbus.failover.shared.setup_site import UnguardedSiteNote, has_option_files
from kingbus.mysql.servers.errors import ServerConnectionLostError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import PrivilegeRequirement
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.semi_sync import (
    CONNECT_DIRECTLY_ADVICE,
    LOSSLESS_SEMI_SYNC_SETTINGS,
    SemiSyncState,
    find_unacknowledged_commits_problem,
)
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.relay.state.instances import ROLE_SEEDING, ROLE_SOURCE, format_approve_address_command

SEMI_SYNC_WAIT_SECONDS: Final = 30.0
RELAY_LAG_SECONDS_MAX: Final = 1
"""The most that the relay may lag when semi-sync is enabled. With more lag, the first commits would wait until the
relay has caught up.
"""
WARNING_CLEAR_SECONDS_MAX: Final = 3.0
"""After granting the relay's account the privilege to log in despite `max_connections`, `kingbus source semi-sync on`
waits up to this many seconds for the relay to drop its warning about that privilege.
"""
CANDIDATE_LOGIN_SECONDS_MAX: Final = 3.0
READ_ONLY_WAIT_SECONDS_MAX: Final = 2
TRIAL_TIMEOUT_MILLISECONDS: Final = 1000
"""The source's semi-sync timeout while `kingbus source semi-sync on` tests whether the relay's acknowledgements arrive.
If none arrives, applications' commits are delayed once by this long.
"""
ACK_TEST_DURATION_SECONDS: Final = 5.0
IDLE_SECONDS: Final = 0.5
"""How long the test waits for an application's commit, before it makes one of its own."""
POLL_INTERVAL_SECONDS: Final = 0.1
_HARMLESS_LOGGED_STATEMENT: Final = "FLUSH ENGINE LOGS"
"""A statement that changes no data, but is logged as a transaction. It serves as a test commit when checking that
semi-sync acknowledgements reach the source.
"""
_TEST_COMMIT_PRIVILEGES: Final = (
    PrivilegeRequirement(
        task_description="make a test commit that checks semi-sync acknowledgements while no application writes",
        both=("RELOAD",),
    ),
)


def enable_semi_sync_replication(
    member: ClusterConnection, channel: str, account: OperatorAccount, report: Callable[[str], None]
) -> list[str]:
    """Enable semi-sync at the relay and the source, and wait until the relay reports that every commit waits for its
    acknowledgement.

    Returns notes for the operator. Raises KingbusError on failure.
    """

    def status() -> SyncerStatusData:
        return member.api.get_binlog_syncer_status(channel=channel)

    def attached() -> str | None:
        now, semi_sync = status(), server.semi_sync()
        if now["status"] == "running" and semi_sync is not None and semi_sync.clients:
            if semi_sync.clients > semi_sync.required_ack_count:
                # The source has more semi-sync replicas than it waits for. Other replicas could then acknowledge a
                # commit that the relay has not received, so report that as the obstacle.
                waiting = replace(semi_sync, settings={**semi_sync.settings, "enabled": "ON"}, is_waiting=True)
                shared = find_unacknowledged_commits_problem(server.address, waiting, others=semi_sync.clients - 1)
                assert shared is not None, "the other replicas are enough"
                return f"{shared.cause} ({shared.action})"
            if semi_sync.clients == semi_sync.required_ack_count:
                is_behind = (now.get("seconds_behind_source") or 0) > RELAY_LAG_SECONDS_MAX
                return "the relay has not caught up with the source yet" if is_behind else None
            return (
                f"commits would wait for {semi_sync.required_ack_count} semi-sync replicas: attach more, or run at the "
                f"source: {semi_sync.build_set_ack_count_statement(semi_sync.clients)}"
            )
        return now["error"] or "the relay has not attached with semi-sync yet"

    def safe() -> str | None:
        now = status()
        # Wait until the relay sees the source's final, long semi-sync timeout. It may still report the short timeout
        # that this command set while testing acknowledgements.
        timeout = (now.get("source_semi_sync") or LOSSLESS_SEMI_SYNC_SETTINGS).get("timeout")
        is_stored = timeout == LOSSLESS_SEMI_SYNC_SETTINGS["timeout"] and not is_commit_safety_unrecorded(now)
        if now.get("commits_are_safe") and is_stored and not now.get("known_loss"):
            return None
        texts = [f"{each['text']} ({each['action']})" for each in now["problems"]]
        return "; ".join(texts) or (
            "the relay has not seen yet that commits are safe, meaning that each commit waits for its acknowledgement"
        )

    def acknowledge(*, is_on: bool) -> None:
        member.api.patch_binlog_syncer_config({"semi_sync": is_on}, channel=channel)

    def poll_lockout_warning() -> str | None:
        is_warned = any(each["code"] == ProblemCode.LOCKOUT_RISK for each in status()["problems"])
        return "the relay has not noticed its new privilege at the source yet" if is_warned else None

    before = status()
    if before["status"] == "stopped":
        raise KingbusError("the receiver is stopped, so commits would wait", hint="kingbus source start")
    others = _list_possible_sources(member, channel, before)
    with closing(account.create_server_connection(get_source_address(before))) as server:
        state = look(server)
        rights.check(
            state,
            rights.SEMI_SYNC_SWITCH_PRIVILEGES + (rights.INSTALL_PLUGIN_PRIVILEGES if state.semi_sync is None else ()),
        )
        if state.guards:
            raise _make_source_read_only_error(state)
        with ExitStack() as undo:
            if not before["semi_sync"]:
                register_settings_rollback(undo, lambda: acknowledge(is_on=False), "the relay", report)
                acknowledge(is_on=True)
                report("the relay acknowledges")
            if state.semi_sync is None:
                install_semi_sync_plugin(server, state)
                report(f"installed the semi-sync plugin at {state.address}")
            poll_until_semi_sync_ready(member, attached, report)
            verify_relay_ack_releases_commit(server, undo, report)
            undo.pop_all()
        notes = grant_reserved_connection(member, channel, server, report)
        settings = enable_safe_semi_sync(server)
        poll_until_semi_sync_ready(member, safe, report)
    if not notes:
        with suppress(DeadlinePassedError):
            PollingLoop(member, WARNING_CLEAR_SECONDS_MAX, lambda _: None).run(poll_lockout_warning)
    record_source_start_time(member, channel, state)
    report(
        f"semi-sync is on at {state.address}, and confirmed commits are safe: the relay stores "
        "each commit before its client is answered"
    )
    # The relay knows its own privileges even if this login cannot see them.
    notes += list_further_warnings(status(), notes)
    if notes and not others:
        notes.append("a server that may later become the source needs that grant too")
    for row in others:
        notes += _grant_at_candidate(member, channel, account, row, report)
    if not (state.dialect.supports_set_persist or has_option_files(before)):
        lines = (f"{name} = {value}" for name, value in settings.items())
        notes.append(UnguardedSiteNote(f"for its next start, put into the source's configuration: {', '.join(lines)}"))
    return notes


def _make_source_read_only_error(state: DatabaseServerFacts) -> KingbusError:
    opening = "; ".join(statements.make_writable_statements(state))
    return KingbusError(
        f"the source {state.address} is read-only, and confirms no commits",
        hint=f"if this server is meant to accept writes, run on it: {opening}. Then repeat this command. Keep "
        "`read_only = ON` in its configuration file, which only makes it read-only after a restart",
    )


def _list_possible_sources(member: ClusterConnection, channel: str, status: SyncerStatusData) -> list[InstanceData]:
    """List the candidates, and the other servers among the source's configured addresses."""
    return [
        row
        for row in member.api.get_instances(channel=channel, compare=False)
        if row["role"] not in {ROLE_SOURCE, ROLE_SEEDING}
        and (row["may_promote"] or row["address"] in status["mysql_addrs"])
    ]


def _grant_at_candidate(
    member: ClusterConnection, channel: str, account: OperatorAccount, row: InstanceData, report: Callable[[str], None]
) -> list[str]:
    """Grant the relay the reserved connection at a possible source, and return notes."""
    address = row["address"]
    if not row["is_approved"]:
        # The operator has not named this server, so it must not be sent the password.
        why = f"its address is not approved ({format_approve_address_command(address)})"
        return [describe_unchecked_server(address, why)]
    server = account.create_server_connection(address, login_seconds=CANDIDATE_LOGIN_SECONDS_MAX)
    try:
        with closing(server):
            return grant_reserved_connection(member, channel, server, report)
    except KingbusError as error:
        why = str(error)
    return [describe_unchecked_server(address, why)]


def enable_safe_semi_sync(server: AdminServerConnection) -> dict[str, str]:
    """Enable semi-sync at the source with settings under which a commit always waits for the relay's acknowledgement,
    installing the plugin if necessary. Return the variables that were set.
    """
    if (state := look(server)).semi_sync is None:
        # Installing the plugin switches `super_read_only` off. Leave it off, because the guard would take a manually
        # set `super_read_only` for an operator's decision to keep the server read-only.
        server.execute_statements(statements.install_semi_sync_statements(state))
        state = look(server)
    assert state.semi_sync is not None, "the plugin is installed"
    # In Group Replication, do not wait while no semi-sync replica is connected, because the group's secondaries have
    # none and would stop applying transactions.
    wanted = LOSSLESS_SEMI_SYNC_SETTINGS | ({"wait_no_replica": "OFF"} if state.is_in_group else {})
    settings = {name: wanted[name] for name in state.semi_sync.settings if name in wanted}
    server.execute_statements(statements.enable_semi_sync_statements(state, settings))
    return {state.semi_sync.variable_name_for(n): v for n, v in (settings | {"enabled": "ON"}).items()}


def poll_until_semi_sync_ready(
    member: ClusterConnection, turn: Callable[[], str | None], report: Callable[[str], None]
) -> None:
    try:
        PollingLoop(member, SEMI_SYNC_WAIT_SECONDS, report, quiet=5.0).run(turn)
    except DeadlinePassedError as error:
        raise KingbusError(
            f"the time is over for waiting until the semi-sync change takes effect: {error}", hint="repeating is safe"
        ) from error


def install_semi_sync_plugin(server: AdminServerConnection, state: DatabaseServerFacts) -> None:
    """Install the semi-sync plugin without enabling it, lifting `super_read_only` for a moment if necessary."""
    try:
        server.execute_statements(statements.install_semi_sync_statements(state))
    finally:
        if statements.is_super_read_only(state):
            # Switch `super_read_only` back on, but wait only briefly, because a long replicated statement can block the
            # change. If it fails, `read_only` still protects the server.
            server.ask(f"SET SESSION lock_wait_timeout = {READ_ONLY_WAIT_SECONDS_MAX}")
            server.execute_ignoring_errors("SET GLOBAL super_read_only = ON")


def register_settings_rollback(
    undo: ExitStack, put_back: Callable[[], None], what: str, report: Callable[[str], None]
) -> None:
    """Register the callback `put_back` on the exit stack `undo`, to restore the semi-sync settings of `what` (the relay
    or the source) if the command fails. An error in `put_back` is only reported, so that it cannot hide the original
    error.
    """

    def attempt() -> None:
        try:
            put_back()
        except KingbusError as error:
            report(f"could not restore the previous semi-sync settings of {what}: {error}")
        else:
            report(f"restored the previous semi-sync settings of {what}")

    undo.callback(attempt)


def verify_relay_ack_releases_commit(
    server: AdminServerConnection, undo: ExitStack, report: Callable[[str], None]
) -> None:
    """Test that a semi-sync acknowledgement from the relay releases a commit at the source, and raise KingbusError if
    none does.

    The caller must have checked that no other replica can acknowledge in the relay's place. A callback that restores
    the source's settings is pushed onto `undo`. If commits already wait for semi-sync, the timeout is not shortened,
    because that could confirm commits which the relay lacks.
    """
    state = look(server)
    before = state.semi_sync
    assert before is not None, "the plugin is installed"
    if before.is_enabled and not before.is_waiting:
        # The source has timed out and fallen back to asynchronous replication. If the test fails, only another
        # timed-out commit restores that state, so require the privilege to make a test commit.
        state.require_privileges(_TEST_COMMIT_PRIVILEGES)
    if not (before.is_enabled and before.is_waiting):
        trial, back = _build_trial_and_restore_sql(state, before)
        register_settings_rollback(undo, lambda: server.execute_statements(back), "the source", report)
        server.execute_statements(trial)
    elif before.timeout_seconds * 1000 < TRIAL_TIMEOUT_MILLISECONDS:
        # With so short a timeout, an acknowledgement that arrives would still release no commit.
        timeout = f"SET GLOBAL {before.variable_name_for('timeout')} ="
        restore = [f"{timeout} {before.settings['timeout']}"]
        register_settings_rollback(undo, lambda: server.execute_statements(restore), "the source", report)
        server.ask(f"{timeout} {TRIAL_TIMEOUT_MILLISECONDS}")
    first = now = server.semi_sync() or before
    may_commit = state.grants.has_required_privileges(_TEST_COMMIT_PRIVILEGES, state.dialect)
    idle_at = time.monotonic() + IDLE_SECONDS
    give_up_at = idle_at + ACK_TEST_DURATION_SECONDS
    while time.monotonic() < give_up_at:
        if may_commit and now.is_waiting and not now.waiting and time.monotonic() >= idle_at:
            with closing(server.create_second_connection()) as committer, suppress(ServerConnectionLostError):
                committer.ask(_HARMLESS_LOGGED_STATEMENT, seconds=ACK_TEST_DURATION_SECONDS)
        else:
            time.sleep(POLL_INTERVAL_SECONDS)
        now = server.semi_sync() or now
        if now.is_waiting and now.acknowledged > first.acknowledged:
            return
        time.sleep(POLL_INTERVAL_SECONDS)
    if now.is_waiting and not now.waiting and now.unacknowledged == first.unacknowledged:
        state.require_privileges(_TEST_COMMIT_PRIVILEGES)
        raise KingbusError(
            f"no commit has waited at {state.address}, so the acknowledgements could not be tested",
            hint="repeat this while an application writes to the source, so that a commit "
            "tests the relay's acknowledgements",
        )
    raise KingbusError(
        f"the relay's acknowledgements do not arrive at {state.address}, so commits would hang",
        hint="a proxy such as MySQL Router does not forward semi-sync acknowledgements. So "
        f"{CONNECT_DIRECTLY_ADVICE}. Then repeat this command",
    )


def _build_trial_and_restore_sql(state: DatabaseServerFacts, before: SemiSyncState) -> tuple[list[str], list[str]]:
    """Return two lists of SQL statements. The first enables semi-sync at the source with a short timeout, to test
    whether the relay's acknowledgements arrive. The second restores the settings `before`.
    """
    timeout, off = (
        f"SET GLOBAL {before.variable_name_for('timeout')} =",
        statements.set_semi_sync_statement(before, "OFF"),
    )
    trial = [
        *statements.persist_semi_sync_marker_sql(state),
        # Switch semi-sync off and on, because a source that has timed out would not wait otherwise.
        off,
        f"{timeout} {TRIAL_TIMEOUT_MILLISECONDS}",
        statements.set_semi_sync_statement(before, "ON"),
    ]
    # When restoring the settings, leave semi-sync enabled if it was enabled but had timed out before the test, because
    # switching it off and on would make commits wait again.
    back = [*([] if before.is_enabled else [off]), f"{timeout} {before.settings['timeout']}"]
    return trial, back
