"""When a replica connects with GTIDs that the relay has not received yet, its node asks the leader whether the source
has those transactions. This module implements that request.
"""

import contextlib
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from kingbus.admin.common.operation import ForwardedLeaderOperation
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.security.secrets import Secret
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.relay.replicas.dump.source_reports import SourceStateReport
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.relay_state import RelayState

_log = get_logger("admin")

SOURCE_GTID_REPORT_PATH: Final = "/internal/source/report"
SOURCE_GTID_QUERY_SECONDS_MAX: Final = 16.0
"""The timeout for the leader's query of the source's GTIDs, including the wait for an earlier query. The node that
asked the leader waits 20 s.
"""


@dataclass(eq=False, kw_only=True)
class UnreceivedGtidReporter:
    """Runs on the leader, and tells other nodes which transactions the source has that the relay has not received yet.
    It opens at most one extra connection to the source.

    `password_of` returns the saved password of a source account.
    """

    state: Callable[[], RelayState]
    receiver: BinlogReceiver
    password_of: Callable[[str], Secret | None]
    _lock: trio.Lock = field(default_factory=trio.Lock, init=False)
    _asked_at: float = field(default=float("-inf"), init=False)
    _info: SourceInfo | None = field(default=None, init=False)

    @ForwardedLeaderOperation("GET", SOURCE_GTID_REPORT_PATH)
    async def report(self) -> dict[str, Any]:
        """Query the source for the transactions that the relay has not received yet, and return the result as the
        fields of a `SourceStateReport`.
        """
        if not has_source(self.state()):
            return {"has_source": False}
        info = await self._get_source_info_since(trio.current_time())
        quiet_at = self.receiver.last_idle_heartbeat_time
        report: dict[str, Any] = {
            "is_receiving": self.receiver.status().status == "running",
            "quiet_seconds": None if quiet_at is None else time.time() - quiet_at,
        }
        state = self.state()
        if (skipped := self.receiver.skipped_binlog_range) and state.files:
            newest = state.files[-1]
            if (newest.epoch, newest.name) == (state.epoch, skipped[0]):
                report["skipped"] = [newest.ordinal, *skipped[1:]]
        # Use the server's GTIDs only if its UUID matches the known source's, because a different server may now be
        # running at that address.
        if info is not None and _source_address_and_uuid(state)[1] in {"", info.server_uuid.lower()}:
            # Include gtid_owned, because a source sends a transaction before its gtid_executed shows it.
            coming = info.gtid_executed.union(info.gtid_owned).subtract(state.executed)
            report |= {"coming": coming.encode().hex(), "clock": info.clock}
            if not info.read_only:
                report |= {"primary_id": info.server_id, "primary_uuid": info.server_uuid.lower()}
        return report

    async def _get_source_info_since(self, moment: float) -> SourceInfo | None:
        """Return the source server's GTID sets and settings as queried after the time `moment`, reusing a concurrent
        caller's query if possible. Return None if the source does not answer.
        """
        with trio.move_on_after(SOURCE_GTID_QUERY_SECONDS_MAX):
            async with self._lock:
                if self._asked_at < moment:
                    asked_at = trio.current_time()
                    self._info, self._asked_at = await self._query_source_info(), asked_at
                return self._info
        return None

    async def _query_source_info(self) -> SourceInfo | None:
        state = self.state()
        stored, address = state.source_config, _source_address_and_uuid(state)[0]
        password = self.password_of(stored.user) if stored is not None else None
        if stored is None or password is None:
            return None
        config = copy_protobuf_message(stored)
        config.addresses[:] = [address or stored.addresses[0]]
        try:
            return await self.receiver.query_server_info(config, password.reveal())
        except KingbusError as error:
            _log.debug("the source does not say what it has", reason=str(error))
            return None


def _source_address_and_uuid(state: RelayState) -> tuple[str, str]:
    """Return the address and the server uuid of the current source. Each is empty if unknown."""
    if state.choice is not None and state.choice.address:
        return state.choice.address, state.choice.server_uuid
    if state.source is not None:
        return state.source.source_address, state.source.source_uuid.lower()
    return "", ""


def has_source(state: RelayState) -> bool:
    """Return whether the relay can still expect transactions from a source server.

    The answer is false if no source is configured, or if the source is known to use the relay's GTIDs for different
    transactions.
    """
    if state.source is not None and not state.source.member_id:
        # No node is recorded as having received this binary log, so it was restored from a backup. Expect that a source
        # will be configured to continue the log.
        return True
    if state.source_config is None or not state.source_config.addresses:
        return False
    return state.differing.get_divergence(_source_address_and_uuid(state)[1]) is None


async def ask_leader_for_unreceived_gtids(
    forward: Callable[[str, str, object], Awaitable[Any]], channel: str
) -> SourceStateReport:
    """Ask the leader which transactions the source has that the relay has not received yet.

    The report is empty if there is no leader.
    """
    with contextlib.suppress(KingbusError):
        report = await forward("GET", SOURCE_GTID_REPORT_PATH, {"channel": channel} if channel else {})
        coming = report.get("coming")
        return SourceStateReport(
            has_source=report.get("has_source", True),
            gtids_still_to_receive=None if coming is None else GtidSet.decode(bytes.fromhex(coming)),
            clock=report.get("clock"),
            primary_id=report.get("primary_id"),
            writable_source_uuid=report.get("primary_uuid"),
            is_receiving=report.get("is_receiving", False),
            quiet_seconds=report.get("quiet_seconds"),
            skipped=tuple(report.get("skipped", ())),
        )
    return SourceStateReport()
