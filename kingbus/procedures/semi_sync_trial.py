"""Finds out whether the relay's acknowledgements arrive at the source, before commits rely on them.

A proxy such as MySQL Router passes a dump on, but nothing that the relay sends back. MySQL does not
count the acknowledgements that it receives, only the commits that they release. So the trial needs
a commit that waits, and gives it a short timeout.
"""

import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from typing import Final

from kingbus.errors import KingbusError
from kingbus.procedures.shared import statements
from kingbus.servers.errors import ServerLostError
from kingbus.servers.facts import DatabaseServerFacts
from kingbus.servers.look import look
from kingbus.servers.privileges import PrivilegeNeed
from kingbus.servers.semi_sync import CONNECT_DIRECTLY_ADVICE, SemiSync
from kingbus.servers.server import Server

TRIAL_TIMEOUT_MILLISECONDS: Final = 1000
"""The source's semi-sync timeout while `kingbus source semi-sync on` tests whether the relay's
acknowledgements arrive. If none arrives, applications' commits are delayed once by this long.
"""
ACK_TEST_DURATION_SECONDS: Final = 5.0
POLL_INTERVAL_SECONDS: Final = 0.1

_HARMLESS_LOGGED_STATEMENT: Final = "FLUSH ENGINE LOGS"
"""Every server logs this statement as a transaction, and it changes no data, also on replicas."""
_TEST_COMMIT_PRIVILEGES: Final = (
    PrivilegeNeed(
        purpose="make a test commit that checks semi-sync acknowledgements while no "
        "application writes",
        both=("RELOAD",),
    ),
)


def undo_after_failure(
    undo: ExitStack, put_back: Callable[[], None], what: str, report: Callable[[str], None]
) -> None:
    """Register `put_back` on the `undo` stack to restore the settings of `what`. A failure of
    `put_back` is only reported, so that it cannot hide the original error.
    """

    def attempt() -> None:
        try:
            put_back()
        except KingbusError as error:
            report(f"could not restore the previous semi-sync settings of {what}: {error}")
        else:
            report(f"restored the previous semi-sync settings of {what}")

    undo.callback(attempt)


def prove_acknowledgement(server: Server, undo: ExitStack, report: Callable[[str], None]) -> None:
    """Verify that an acknowledgement from the relay releases a commit at the source, or raise
    KingbusError.

    The caller must have checked that commits depend on the relay's acknowledgement. A callback that
    restores the source's settings is pushed onto `undo`. If the source already waits for
    acknowledgements, its timeout is kept, since a shorter timeout could confirm commits that the
    relay lacks.
    """
    state = look(server)
    before = state.semi_sync
    assert before is not None, "the plugin is installed"
    if before.is_enabled and not before.is_waiting:
        # Require the privilege for a test commit, because only a commit that times out can return
        # the source to asynchronous mode.
        state.require_privileges(_TEST_COMMIT_PRIVILEGES)
    if not (before.is_enabled and before.is_waiting):
        trial, back = _trial_statements(state, before)
        undo_after_failure(undo, lambda: server.execute_statements(back), "the source", report)
        server.execute_statements(trial)
    first = now = server.semi_sync() or before
    may_commit = state.grants.satisfies_needs(_TEST_COMMIT_PRIVILEGES, state.dialect)
    give_up_at = time.monotonic() + ACK_TEST_DURATION_SECONDS
    while time.monotonic() < give_up_at:
        if may_commit and now.is_waiting and not now.waiting:
            with closing(server.create_second_connection()) as committer, suppress(ServerLostError):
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
            hint="repeat this while an application writes",
        )
    raise KingbusError(
        f"the relay's acknowledgements do not arrive at {state.address}, so commits would hang",
        hint="a proxy such as MySQL Router does not forward semi-sync acknowledgements. So "
        f"{CONNECT_DIRECTLY_ADVICE}. Then repeat this command",
    )


def _trial_statements(state: DatabaseServerFacts, before: SemiSync) -> tuple[list[str], list[str]]:
    """Return two lists of SQL statements. The first enables semi-sync at the source with a short
    timeout, to test whether the relay's acknowledgements arrive. The second restores the settings
    `before`.
    """
    timeout, off = (
        f"SET GLOBAL {before.variable_name_for('timeout')} =",
        statements.set_semi_sync_statement(before, "OFF"),
    )
    trial = [
        *statements.persist_config_marker_statements(state),
        # Switch semi-sync off and on, because a source that has timed out would not wait otherwise.
        off,
        f"{timeout} {TRIAL_TIMEOUT_MILLISECONDS}",
        statements.set_semi_sync_statement(before, "ON"),
    ]
    # A source that had fallen back to asynchronous replication is left enabled: switching semi-sync
    # off and on would make commits wait again.
    back = [*([] if before.is_enabled else [off]), f"{timeout} {before.settings['timeout']}"]
    return trial, back
