"""Compares the accounts of a running replica with its primary's, and words the warning. No server is changed."""

import time
from collections.abc import Collection, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import Final, NamedTuple

from kingbus.base.errors import KingbusError
from kingbus.base.texts import quote_shell_word
from kingbus.failover.app_accounts.comparison import Gap, find_gaps, summarize
from kingbus.failover.app_accounts.grant_tables import read_server_accounts
from kingbus.failover.verify.catalog import Catalog
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount

_CATCH_UP_SECONDS_MAX: Final = 3.0
_ANSWER_SECONDS_MAX: Final = 10.0


@dataclass(frozen=True, slots=True)
class Survey:
    gaps: Sequence[Gap]
    is_behind: bool = False
    """Whether replication may still close the gaps."""


class AccountWarning(NamedTuple):
    text: str
    action: str


def survey_accounts(
    primary: AdminServerConnection, replica: AdminServerConnection, *, ignored_users: Collection[str], seconds: float
) -> Survey:
    """Find the gaps, and give replication `seconds` to close them. Raises ServerError."""
    servers = (primary, replica)
    is_mixed = primary.get_sql_dialect().version[:2] != replica.get_sql_dialect().version[:2]
    folds = bool(replica.rows("SELECT @@lower_case_table_names")[0][0])
    theirs, own = (
        Catalog(server=each, tables=(), relay_user="", is_mixed=is_mixed, folds_case=folds, seconds=_ANSWER_SECONDS_MAX)
        for each in servers
    )
    wanted = read_server_accounts(theirs)
    if not find_gaps(wanted, read_server_accounts(own), ignored_users=ignored_users):
        return Survey([])
    is_behind = not _catches_up(replica, primary, seconds)
    gaps = find_gaps(wanted, read_server_accounts(own), ignored_users=ignored_users)
    # The replica may have applied more by now, such as a DROP USER.
    latest = read_server_accounts(theirs).accounts
    return Survey([gap for gap in gaps if latest.get(gap.name) == gap.wanted], is_behind)


def find_certain_gaps(
    primary: AdminServerConnection, replica: AdminServerConnection, *, ignored_users: Collection[str], seconds: float
) -> str | None:
    """Summarize what applications would surely miss, or return None if the replica lags. Raises ServerError."""
    found = survey_accounts(primary, replica, ignored_users=ignored_users, seconds=seconds)
    gaps = [each for each in found.gaps if each.is_certain and not each.is_of_tool]
    return None if gaps and found.is_behind else summarize(gaps)


def _catches_up(replica: AdminServerConnection, primary: AdminServerConnection, seconds: float) -> bool:
    source, deadline = look(primary), time.monotonic() + seconds
    ends = primary.run_first_accepted_statement(source.dialect.binlog_status_statement)
    end = (str(ends[0]["File"]), int(ends[0]["Position"])) if ends else None
    while not _has_applied(replica, facts := look(replica), source, end):
        if time.monotonic() > deadline or not any(link.is_running for link in facts.links):
            return False
        time.sleep(0.2)
    return True


def _has_applied(
    replica: AdminServerConnection, facts: DatabaseServerFacts, source: DatabaseServerFacts, end: tuple[str, int] | None
) -> bool:
    by_file = [link for link in facts.links if not link.is_by_gtid]
    for link in by_file:
        if end and link.source_id == source.server_id:
            return link.executed_until >= end
    applied = facts.executed
    if facts.dialect.is_mariadb and facts.links:
        # The replica's own writes may have higher sequence numbers than the primary's.
        applied = GtidSet.parse(replica.rows("SELECT @@GLOBAL.gtid_slave_pos")[0][0])
    lacked = facts.missing_gtids(source.executed, had=applied)
    return not (lacked or any(link.has_backlog for link in by_file))


def find_warning(
    operator: OperatorAccount, primary: str, replica: str, *, relay_user: str = ""
) -> AccountWarning | None:
    """Say what a candidate lacks, or that this is unknown. This call blocks, and raises nothing."""
    unknown = f"it is unknown whether {replica} has the applications' accounts"
    try:
        with (
            closing(operator.create_server_connection(primary)) as source,
            closing(operator.create_server_connection(replica)) as server,
        ):
            ignored = (operator.user, relay_user)
            found = survey_accounts(source, server, ignored_users=ignored, seconds=_CATCH_UP_SECONDS_MAX)
    except KingbusError as error:
        is_denied = isinstance(error, ServerError) and error.is_access_denied
        action = "give --as a user who has SELECT ON mysql.*" if is_denied else "repeat this command"
        return AccountWarning(f"{unknown}: {error}", f"to compare them, {action}")
    if not found.gaps:
        return None
    copy = f"kingbus instance copy-accounts {quote_shell_word(replica)} --from {quote_shell_word(primary)}"
    action = f"unless that is intended, copy them: {copy} {operator.login_options}"
    if found.is_behind:
        text = f"{unknown}, because it lags, and may still get them. So far: {summarize(found.gaps)}"
        return AccountWarning(text, f"if that stays so, and {action}")
    lacks = f"{replica} lacks accounts or grants of {primary}, so applications may be refused after a failover"
    return AccountWarning(f"{lacks if found.gaps[0].is_certain else unknown}: {summarize(found.gaps)}", action)


def list_account_warnings(
    operator: OperatorAccount, primary: str, candidates: Iterable[str], *, relay_user: str = ""
) -> list[str]:
    """Return one line for each candidate that has a warning."""
    found = (find_warning(operator, primary, each, relay_user=relay_user) for each in sorted(candidates))
    return [f"{text}. {action[0].upper()}{action[1:]}" for text, action in filter(None, found)]
