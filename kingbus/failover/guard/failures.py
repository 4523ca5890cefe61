"""Tells the leader what this guard has failed to do, and when it is done, so that the status shows it. Also tells it
the reasons for the choice of a new primary, which the leader records in its event journal.

The requests are sent from background threads, so that no promotion is delayed. Those about failures are sent only if
they would change the leader's records.
"""

import threading
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from http import HTTPStatus
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import ExplainChoice, GuardHook, GuardOutcome, GuardViewData
from kingbus.base.errors import KingbusError
from kingbus.base.texts import escape_and_truncate
from kingbus.failover.shared.member import ClusterConnection
from kingbus.relay.state.guard_failures import Task, get_guard_machine
from kingbus.relay.state.instances import DatabaseInstance

LASTING_SECONDS: Final = 10.0
"""How long a task that is repeated must have failed. Many first attempts fail at a server that is just starting."""
_RETRY_SECONDS: Final = 1.0
_REQUEST_SECONDS_MAX: Final = 3.0
_TEXT_CHARS_MAX: Final = 1500
_HOOK_KEY: Final = "", Task.HOOK
_OWN_HOOK_KEY: Final = "", ""
REASONS_RESEND_SECONDS: Final = 1.0
CHOICE_REPORT_TIMEOUT_SECONDS: Final = 30.0
"""The timeout of the admin API request that reports why a replica was chosen in a failover. It is long because a
timeout could make the API client, which the running promotion also uses, switch to another node.
"""


def is_on_record(view: GuardViewData, address: str, task: Task) -> bool:
    return task in view["failures"].get(address, ())


class FailureReporter:
    """One thread runs `keep_sending`, and any thread may call the other methods."""

    def __init__(self, member: ClusterConnection, channel: str) -> None:
        self._member = member
        self._channel = channel
        self._lock = threading.Lock()
        self._has_work = threading.Event()
        self._unsent: dict[tuple[str, str], Callable[[], object]] = {}
        self._since: dict[tuple[str, str], float] = {}
        self._told: dict[tuple[str, str], GuardOutcome] = {}
        self._is_storable = False
        self._has_announced_hook = False

    def note_view(self, view: GuardViewData, name: str, *, has_hook: bool) -> None:
        """Make the leader's list of the guards with a hook right for this guard, whose name is `name`."""
        self._is_storable = view["keeps_failures"]
        if not self._is_storable:
            return
        known = view["hook_guards"]
        follows_one = not self._has_announced_hook and get_guard_machine(name) in map(get_guard_machine, known)
        self._has_announced_hook = True
        if name not in known if has_hook else follows_one:
            self._queue(_OWN_HOOK_KEY, partial(self._put_hook, {"name": name, "has_hook": has_hook}))

    def note_failure(
        self,
        view: GuardViewData,
        entry: DatabaseInstance,
        task: Task,
        error: KingbusError,
        *,
        after_seconds: float = LASTING_SECONDS,
    ) -> None:
        """Note that an attempt has failed, and report that if the first failure is `after_seconds` old."""
        key, now = (entry.address, task), time.monotonic()
        if now - self._since.setdefault(key, now) < after_seconds or not self._is_storable:
            return
        outcome: GuardOutcome = {
            "address": entry.address,
            "task": task.value,
            "role": entry.role,
            "reason": escape_and_truncate(str(error), _TEXT_CHARS_MAX),
            # A command that is cut would do something else.
            "hint": error.hint if len(error.hint) <= _TEXT_CHARS_MAX and error.hint.isprintable() else "",
        }
        # Guards with different reasons must not keep replacing each other's.
        if outcome != self._told.get(key) or not is_on_record(view, entry.address, task):
            self._told[key] = outcome
            self._queue(key, partial(self._put, outcome))

    def note_done(self, view: GuardViewData, address: str, tasks: Collection[Task]) -> None:
        """Note that these tasks are done at a server, or no longer needed, whoever has reported them."""
        for task in tasks:
            key = address, task
            self._since.pop(key, None)
            was_told = self._told.pop(key, None) is not None
            if was_told or is_on_record(view, address, task):
                self._queue(key, partial(self._put, {"address": address, "task": task.value}))

    def note_hook(self, address: str, failure: str, *, only_if_due: bool = False) -> None:
        """Report how the hook has ended after the promotion of `address`. An empty `failure` means success."""
        outcome: GuardOutcome = {"address": address, "task": Task.HOOK.value, "only_if_due": only_if_due}
        outcome["reason"] = escape_and_truncate(failure, _TEXT_CHARS_MAX)
        self._queue(_HOOK_KEY, partial(self._put, outcome))

    def keep_sending(self, ended: threading.Event) -> None:
        while self._has_work.wait() and not ended.is_set():
            with self._lock:
                self._has_work.clear()
                unsent, self._unsent = self._unsent, {}
            if left := {key: send for key, send in unsent.items() if not self._try(send)}:
                with self._lock:
                    self._unsent = left | self._unsent
                    self._has_work.set()
                ended.wait(_RETRY_SECONDS)

    def _try(self, send: Callable[[], object]) -> bool:
        """Send a request, and return False if it should be repeated."""
        if not self._is_storable:
            return False
        try:
            send()
        except KingbusError as error:
            return isinstance(error, AdminApiError) and error.status in {HTTPStatus.BAD_REQUEST, HTTPStatus.FORBIDDEN}
        return True

    def _queue(self, key: tuple[str, str], send: Callable[[], object]) -> None:
        with self._lock:
            self._unsent[key] = send
            self._has_work.set()

    def _put_hook(self, body: GuardHook) -> None:
        self._member.api.put_binlog_syncer_guard_hook(body, channel=self._channel, seconds=_REQUEST_SECONDS_MAX)

    def _put(self, outcome: GuardOutcome) -> None:
        self._member.api.put_binlog_syncer_guard_failures(outcome, channel=self._channel, seconds=_REQUEST_SECONDS_MAX)


@contextmanager
def keep_reporting_candidate_choice(member: ClusterConnection, channel: str, body: ExplainChoice) -> Iterator[None]:
    """During an automatic failover, tell the cluster's leader why this replica was chosen for promotion. A background
    thread sends the reasons every second while the block runs, and once afterwards.

    The repetition informs a new leader, in case the previous leader died before it recorded the reasons in the
    cluster's journal of events.
    """
    ended = threading.Event()

    def send() -> None:
        with suppress(AdminApiError):
            member.api.post_binlog_syncer_guard_reasons(body, channel=channel, seconds=CHOICE_REPORT_TIMEOUT_SECONDS)

    def repeat() -> None:
        send()
        while not ended.wait(REASONS_RESEND_SECONDS):
            send()
        send()

    threading.Thread(target=repeat, daemon=True).start()
    try:
        yield
    finally:
        ended.set()
