"""Decides which differences of a new primary stop a switchover, and which leave a promotion by hand incomplete."""

from contextlib import closing, suppress
from typing import Final

from kingbus.base.api_types import SyncerStatusData
from kingbus.base.errors import UnacceptedRiskError
from kingbus.base.problems import ProblemCode
from kingbus.failover.problems import FailoverProblem
from kingbus.mysql.servers.behaviour.differences import (
    describe_differences,
    describe_remedy,
    find_differences,
    hide_secrets,
)
from kingbus.mysql.servers.behaviour.reading import Behaviour, read_behaviour
from kingbus.mysql.servers.behaviour.table import HANDED_OVER
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.server import OperatorAccount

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
