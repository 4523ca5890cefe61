"""Tests whether the relay's semi-sync acknowledgements reach the source, before commits are made to depend on them.

A proxy such as MySQL Router forwards the binlog stream, but not the acknowledgements that the relay sends back. MySQL
counts only the commits that acknowledgements release, so the test needs a commit that waits, and gives it a short
timeout.
"""

import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.failover.shared import statements
from kingbus.mysql.servers.errors import ServerConnectionLostError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import PrivilegeRequirement
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.semi_sync import CONNECT_DIRECTLY_ADVICE, SemiSyncState
from kingbus.mysql.servers.server import AdminServerConnection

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
