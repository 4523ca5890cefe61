"""Warns, before a promotion by hand, of what the applications would miss at the candidate.

The promotion may be needed in an outage. So the preview neither refuses it, nor delays it for more than a few seconds.

`require_same_results` and `list_undone` decide which differences of a new primary stop a switchover, and which leave a
promotion by hand incomplete.
"""

import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

from kingbus.base.api_types import SyncerStatusData
from kingbus.base.errors import KingbusError, UnacceptedRiskError
from kingbus.base.problems import ProblemCode
from kingbus.base.texts import format_proxy_advice
from kingbus.failover.app_accounts.survey import find_certain_gaps
from kingbus.failover.node.proxies.table import normalize
from kingbus.failover.problems import FailoverProblem
from kingbus.failover.review.runner import FormerSource, choose_baseline
from kingbus.failover.shared import events
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.old_source import LOGIN_TIMEOUT_SECONDS
from kingbus.mysql.servers.behaviour.differences import (
    describe_differences,
    describe_remedy,
    find_differences,
    hide_secrets,
)
from kingbus.mysql.servers.behaviour.reading import Behaviour, read_behaviour
from kingbus.mysql.servers.behaviour.table import HANDED_OVER
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount

_REQUEST_SECONDS_MAX: Final = 2.0
_OUTAGE_SECONDS_MAX: Final = 2.0
_CANDIDATE_SECONDS_MAX: Final = 6.0
"""The limit if only the candidate is asked. One that is this slow would hold up the promotion anyway."""
_SWITCHOVER_SECONDS_MAX: Final = 15.0
_CATCH_UP_SECONDS_MAX: Final = 1.0
_SILENT_DIFFERENCES: Final = frozenset(
    (
        *("named time zones", "old_mode", "character_set_collations", "default_collation_for_utf8mb4"),
        *("windowing_use_high_precision", "sql_auto_is_null", "sql_select_limit", "lower_case_table_names"),
        *("explicit_defaults_for_timestamp", "default_storage_engine", "enable_cascade_triggers"),
        *("transaction_isolation", "autocommit", "completion_type", "innodb_rollback_on_timeout"),
        *("foreign_key_checks", "unique_checks", "check_constraint_checks", "ngram_token_size"),
        *("ft_min_word_len", "ft_max_word_len", "innodb_ft_min_token_size", "innodb_ft_max_token_size"),
    )
)
"""What makes a statement store or return something else without an error, and is not handed over by a promotion."""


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


def require_same_results(status: SyncerStatusData, primary: Behaviour, account: OperatorAccount, address: str) -> None:
    """Refuse a switchover to a server at which statements would have other results."""
    if any(each["code"] == ProblemCode.COMMITS_WAIT for each in status["problems"]):
        return  # That is an outage, although the primary answers.
    found = []
    # The promotion reports a candidate that cannot be read.
    with suppress(ServerError), closing(account.create_server_connection(address)) as server:
        found = find_differences(hide_secrets(primary), hide_secrets(read_behaviour(server)))
    # Where the primary has a wrong value since its own promotion, the candidate may have the right one.
    names = _SILENT_DIFFERENCES.difference(status["changed_settings"])
    if found := [each for each in found if each.name in names]:
        raise UnacceptedRiskError(
            describe_differences(primary.address, address, found),
            option="--accept-settings",
            instead=describe_remedy(address, found),
        )


def list_undone(status: SyncerStatusData, *, accepts_settings: bool) -> list[str]:
    """Name what the applications still miss after a promotion. Lost commits were accepted, or never promised."""
    codes = {each["code"] for each in status["problems"]}
    harmful = _SILENT_DIFFERENCES.union(each.name for each in HANDED_OVER)
    is_left = {
        "scheduled events": FailoverProblem.PROMOTION_EVENTS in codes,
        "accounts": FailoverProblem.PROMOTION_ACCOUNTS in codes,
        "settings": not (accepts_settings or harmful.isdisjoint(status["changed_settings"])),
    }
    return [name for name, value in is_left.items() if value]
