"""Implements `kingbus source failover --wait`, which switches the relay to a new source server once that server has
caught up. It changes no settings on the database servers.
"""

from collections.abc import Callable
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import CandidateData, FailoverData
from kingbus.base.errors import KingbusError
from kingbus.base.texts import quote_shell_word
from kingbus.failover.shared.loop import DeadlinePassedError, PollingLoop, SourceSwitchTimeoutError
from kingbus.failover.shared.member import HTTP_STATUS_NO_REPLY, ClusterConnection
from kingbus.failover.shared.next_source import SOURCE_REFUSED_HTTP_STATUS, FailoverRequest

POLL_SECONDS = 1.0
"""The pause between checks of whether the new source has caught up. It is long, because each check makes the relay
compare the server's transactions with its own.
"""
SOURCE_SWITCH_LAG_SECONDS_MAX: Final = 2
"""The largest replication lag, in seconds, that a replica may have when the relay is asked to make it the source. The
relay waits for the replica to apply the remaining transactions.
"""
PULL_SECONDS_MAX = 30.0
"""After a failover, how long to wait for the relay to start replicating from the new source. The operator's hook
command runs only once that has happened.
"""


class PlaceNeededError(KingbusError):
    """The relay has no GTIDs, so only the failover itself shows whether the new source has caught up."""


@dataclass(eq=False, repr=False)
class RelaySourceSwitch:
    """Waits until a replica has caught up, and then makes that replica the relay's source, without changing any
    server's settings.

    The callback `attach` is called once if the replica is behind and does not replicate from the relay.
    """

    member: ClusterConnection
    request: FailoverRequest
    seconds: float
    attach: Callable[[], None] | None
    report: Callable[[str], None]

    def __post_init__(self) -> None:
        self._loop = PollingLoop(self.member, self.seconds, self.report, pause=POLL_SECONDS, quiet=0.0)
        self._reply: FailoverData | None = None
        self._has_attached = False
        self._missing = ""
        self._is_unsure = False
        """Whether a request to change the source got no answer, so that the change may or may not have happened."""

    def run(self) -> FailoverData:
        """Wait until the chosen replica has caught up, make it the relay's source, and return the admin API's reply.

        Raises SourceSwitchTimeoutError if the replica is not ready by the deadline, and KingbusError for other
        failures.
        """
        to = self.request.candidate_address
        try:
            self._loop.run(self._switch_source_if_caught_up)
        except DeadlinePassedError as error:
            if self._is_unsure:
                raise KingbusError(
                    f"the time is over, and it is unknown whether the relay pulls from {to}, "
                    "because the request to change the source got no answer",
                    hint="run the command again, which is safe even if the source has already changed",
                ) from error
            changed = "only --attach has run" if self._has_attached else "nothing has changed"
            raise SourceSwitchTimeoutError(f"the new source {to} was not ready in time; {changed}: {error}") from error
        assert self._reply is not None, "the last turn has changed the source"
        return self._reply

    def _switch_source_if_caught_up(self) -> str | None:
        found = self._compare_candidate_with_relay()
        before, self._missing = self._missing, found["missing_gtid_set"] or ""
        if _should_switch_source_now(found, before=before):
            try:
                # Send the request as repeatable, because the chosen server may already be the relay's source, if the
                # relay switched by itself or an earlier request got no answer.
                self._reply = self.request.switch_relay_to_candidate(self.member.api, is_repeatable=True)
            except AdminApiError as error:
                self._is_unsure |= error.status in {HTTP_STATUS_NO_REPLY, HTTPStatus.SERVICE_UNAVAILABLE}
                if error.status != SOURCE_REFUSED_HTTP_STATUS:
                    raise
                # The relay refused to switch. Compare the replica's transactions with the relay's again, and keep
                # waiting if the replica is merely behind or unreachable.
                found = self._compare_candidate_with_relay()
                if found["verdict"] not in {"behind", "unreachable"}:
                    raise
            else:
                return None
        if self.attach is not None and not self._has_attached and _needs_attaching_to_relay(found):
            self.attach()
            self._has_attached = True
        return self._describe_why_candidate_not_ready(found)

    def _compare_candidate_with_relay(self) -> CandidateData:
        """Let the relay compare the next source with its log. Raises KingbusError if that server is unfit."""
        api, channel = self.member.api, self.request.channel
        try:
            found = self.request.compare_candidate_with_relay(api)
        except AdminApiError as error:
            if error.status == HTTPStatus.CONFLICT and api.get_binlog_server_nodes(channel=channel).get("by_position"):
                raise PlaceNeededError(str(error)) from error
            raise
        if found["verdict"] == "unfit":
            raise KingbusError(found["reason"], hint=found["hint"])
        return found

    def _describe_why_candidate_not_ready(self, found: CandidateData) -> str:
        to = self.request.candidate_address
        if found["verdict"] == "unreachable":
            return f"{to} does not answer: {found['reason']}"
        if _would_lose_transactions(found):
            return found["reason"] + (f" ({found['hint']})" if found["hint"] else "")
        behind = found["seconds_behind"]
        late = f", {behind} s behind the relay" if behind is not None else ""
        hint = f" ({found['hint']})" if found["hint"] and not self._has_attached else ""
        missing = f"{to} lacks {found['missing_transactions']:,} transactions"
        return f"{missing}{late}; {found['reason']}{hint}"


def wait_until_relay_replicates(member: ClusterConnection, channel: str, address: str) -> None:
    """Wait until the relay pulls from `address`. Raises KingbusError after `PULL_SECONDS_MAX`."""

    def turn() -> str | None:
        status = member.api.get_binlog_syncer_status(channel=channel)
        if status["status"] == "running" and status["current_addr"] == address:
            return None
        return status["error"] or f"it is {status['status']} at {status['current_addr']}"

    try:
        PollingLoop(member, PULL_SECONDS_MAX, lambda _: None).run(turn)
    except DeadlinePassedError as error:
        raise KingbusError(
            f"the relay does not pull from {address} yet, so the hook has not run: {error}",
            hint="to wait longer and then run the hook, repeat the command with --to "
            f"{quote_shell_word(address)} --wait 120s",
        ) from error


def _needs_attaching_to_relay(found: CandidateData) -> bool:
    """Tell whether the next source lacks transactions, and must be attached to the relay to get them."""
    is_behind = found["verdict"] == "behind" and bool(found["missing_transactions"])
    return is_behind and not found["is_replica"]


def _would_lose_transactions(found: CandidateData) -> bool:
    """Return whether the old source still has transactions that a failover would lose."""
    return found.get("code") == "undrained"


def _should_switch_source_now(found: CandidateData, *, before: str) -> bool:
    """Return whether the relay should now make the chosen replica its source, because the replica has all transactions
    or is about to.

    While clients write to the old source, a replica always lags a little, so a small lag is accepted. `before` is the
    GTID set that the replica lacked at the previous poll; if that set is unchanged, the replica is not catching up.
    """
    if found["verdict"] == "unreachable" or _would_lose_transactions(found):
        return False
    if found["verdict"] != "behind":
        return True
    behind = found["seconds_behind"]
    has_moved = bool(before) and found["missing_gtid_set"] != before
    return has_moved and behind is not None and behind <= SOURCE_SWITCH_LAG_SECONDS_MAX
