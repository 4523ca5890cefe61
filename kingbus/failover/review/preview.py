"""Warns, before a promotion by hand, of what the applications would miss at the candidate.

The promotion may be needed in an outage. So nothing here refuses it, or delays it for more than a few seconds.
"""

import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

from kingbus.base.api_types import SyncerStatusData
from kingbus.base.errors import KingbusError
from kingbus.base.problems import ProblemCode
from kingbus.base.texts import format_proxy_advice
from kingbus.failover.app_accounts.survey import find_certain_gaps
from kingbus.failover.node.proxies.table import normalize
from kingbus.failover.review.settings import FormerSource, choose_baseline
from kingbus.failover.shared import events
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.old_source import LOGIN_TIMEOUT_SECONDS
from kingbus.mysql.servers.behaviour.differences import describe_differences, find_differences, hide_secrets
from kingbus.mysql.servers.behaviour.reading import Behaviour, read_behaviour
from kingbus.mysql.servers.behaviour.table import HANDED_OVER
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount

_REQUEST_SECONDS_MAX: Final = 2.0
_OUTAGE_SECONDS_MAX: Final = 2.0
_CANDIDATE_SECONDS_MAX: Final = 6.0
"""The limit if only the candidate is asked. One that is this slow would hold up the promotion anyway."""
_SWITCHOVER_SECONDS_MAX: Final = 15.0
_CATCH_UP_SECONDS_MAX: Final = 1.0


class Preview:
    """Looks at the source and the candidate. `former` then has what it has read of the source."""

    def __init__(self, member: ClusterConnection, channel: str, account: OperatorAccount, candidate: str) -> None:
        self.former: FormerSource | None = None
        self._member, self._channel, self._account, self._candidate = member, channel, account, candidate
        self._warnings: list[str] = []

    def list_warnings(self, status: SyncerStatusData, source: str) -> list[str]:
        """Return the warnings that are found in time. This call blocks, and raises nothing."""
        stored = None
        with suppress(KingbusError):
            self._warnings += self._check_proxies(status)
        with suppress(KingbusError):
            record = self._member.api.post_binlog_syncer_review(channel=self._channel, seconds=_REQUEST_SECONDS_MAX)
            stored = choose_baseline(record | {"source_identity": self._candidate}, None)
        # A server may hang in the middle of a query, so a thread asks it.
        thread = threading.Thread(target=self._examine_servers, args=(status, source, stored), daemon=True)
        thread.start()
        thread.join(_OUTAGE_SECONDS_MAX if _may_answer(status) else _CANDIDATE_SECONDS_MAX)
        do_commits_wait = any(each["code"] == ProblemCode.COMMITS_WAIT for each in status["problems"])
        if self.former is not None and not do_commits_wait:
            thread.join(_SWITCHOVER_SECONDS_MAX)
        late = [f"the comparison of {self._candidate} with {source} has not ended in time"] if thread.is_alive() else []
        return [*self._warnings, *late]

    def _check_proxies(self, status: SyncerStatusData) -> Iterator[str]:
        row = next((each for each in status["instances"] if each["address"] == self._candidate), None)
        if row is not None:
            count = row["unknown_to_proxies"]
        else:
            proxies = self._member.api.get_cluster_status(seconds=_REQUEST_SECONDS_MAX)["proxies"]
            bound = [each for each in proxies if each["channel"] == self._channel and not each.get("follows_servers")]
            count = sum(normalize(self._candidate) not in each["servers"] for each in bound)
        if count:
            yield (
                f"{count} of the proxies may not reach {self._candidate}, so their applications would have no "
                f"database. To mend that, {format_proxy_advice(self._candidate)}"
            )

    def _examine_servers(self, status: SyncerStatusData, source: str, stored: Behaviour | None) -> None:
        with (
            closing(self._account.create_server_connection(source, login_seconds=LOGIN_TIMEOUT_SECONDS)) as old,
            closing(self._account.create_server_connection(self._candidate)) as new,
        ):
            with suppress(KingbusError):
                if _may_answer(status):
                    self.former = FormerSource(identity=status.get("source_uuid") or "", behaviour=read_behaviour(old))
            with suppress(KingbusError):
                self._warnings += self._compare_settings(status, stored, new)
            with suppress(KingbusError):
                self._warnings += self._compare_accounts(old, new) if self.former else _check_events(status, new)

    def _compare_settings(
        self, status: SyncerStatusData, stored: Behaviour | None, new: AdminServerConnection
    ) -> Iterator[str]:
        is_stored_right = stored is not None and status.get("changed_settings")
        baseline = stored if is_stored_right or self.former is None else self.former.behaviour
        found = find_differences(hide_secrets(baseline), hide_secrets(read_behaviour(new))) if baseline else []
        handed = {each.name for each in HANDED_OVER}
        if baseline and (found := [each for each in found if each.name not in handed]):
            yield describe_differences(baseline.address, new.address, found)

    def _compare_accounts(self, old: AdminServerConnection, new: AdminServerConnection) -> Iterator[str]:
        assert self.former is not None
        if gaps := find_certain_gaps(old, new, ignored_users=[self._account.user], seconds=_CATCH_UP_SECONDS_MAX):
            self.former = replace(self.former, account_gaps=gaps)
            yield f"{new.address} lacks accounts or grants of {old.address}, so applications may be refused: {gaps}"


def _may_answer(status: SyncerStatusData) -> bool:
    return status["status"] == "running" and not status.get("hung_source")


def _check_events(status: SyncerStatusData, new: AdminServerConnection) -> Iterator[str]:
    failover = status.get("failover")
    if not (failover and failover["is_guarded"]) and (found := events.list_replicated_events(new)):
        names = events.format_event_names([each.name for each in found])
        yield f"unless the old source answers, nobody knows which scheduled events ran, and they stay off: {names}"
