"""Builds other commands' warnings about candidates, and gives a seeded server the primary's settings.

The warnings name the replicas that could not be promoted to source, so that the operator can fix them before a failover
is needed. They also name a candidate's settings that differ from the primary's. Sites differ on purpose, so those
results are only warnings.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import closing, suppress
from typing import Final, NamedTuple

from kingbus.base.api_types import SyncerStatusData
from kingbus.base.errors import KingbusError
from kingbus.base.texts import quote_shell_word
from kingbus.failover.app_accounts.survey import CandidateWarning, find_warning
from kingbus.failover.fitness import PromotionObstacleKind
from kingbus.failover.readiness.server_rules import obstacles_to_promotion
from kingbus.failover.shared import roles
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.next_source import FailoverRequest
from kingbus.failover.shared.relay import PromotionRelayClient, get_source_address, report_omissions
from kingbus.mysql.servers.behaviour.differences import (
    Difference,
    describe_differences,
    describe_remedy,
    find_differences,
    format_option_lines,
)
from kingbus.mysql.servers.behaviour.reading import read_behaviour
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.relay.state.instances import ROLE_REPLICA, DatabaseInstance

RESPONSE_TIMEOUT_SECONDS: Final = 3.0
_TRANSIENT_PROMOTION_OBSTACLES: Final = frozenset(
    {PromotionObstacleKind.STOPPED, PromotionObstacleKind.LOCKED, PromotionObstacleKind.BLOCKED}
)
"""The problems of a replica, such as stopped replication, that are left out of warnings about its fitness for
promotion, because they end by themselves or a promotion repairs them.
"""


class Disputed(NamedTuple):
    """What the primary has had wrong since a promotion, and so must not pass on to a server that has it right."""

    settings: Collection[str] = ()
    holder_of_accounts: str = ""
    uncompared_source: str = ""
    """The primary's predecessor, while nobody knows whether the primary has its settings."""

    @classmethod
    def from_status(cls, status: SyncerStatusData) -> Disputed:
        return cls(
            status["changed_settings"],
            status["holder_of_accounts"],
            status["uncompared_source"],
        )

    @classmethod
    def fetch(cls, member: ClusterConnection) -> Disputed:
        """Ask about the default channel. A failure only makes warnings less exact, and is ignored."""
        with suppress(KingbusError):
            return cls.from_status(member.api.get_binlog_syncer_status())
        return cls()


UNDISPUTED: Final = Disputed()


def compare_settings(
    operator: OperatorAccount, primary: str, candidate: str, disputed: Disputed = UNDISPUTED
) -> list[Difference]:
    """Log in at both servers, and list the differences. Raises KingbusError."""
    with (
        closing(operator.create_server_connection(primary)) as source,
        closing(operator.create_server_connection(candidate)) as server,
    ):
        found = find_differences(read_behaviour(source), read_behaviour(server))
    return [each for each in found if each.name not in disputed.settings]


def find_settings_warning(
    operator: OperatorAccount, primary: str, candidate: str, disputed: Disputed = UNDISPUTED
) -> CandidateWarning | None:
    """Say how a candidate differs, or that this is unknown."""
    try:
        found = compare_settings(operator, primary, candidate, disputed)
    except KingbusError as error:
        text = f"it is unknown whether {candidate} has the settings of {primary}: {error}"
        return CandidateWarning(text, f"to compare them: kingbus doctor {operator.login_options}")
    if not found:
        return None
    text = describe_differences(primary, candidate, found)
    action = f"unless that is intended, {describe_remedy(candidate, found)}"
    if candidate == disputed.uncompared_source:
        action = f"it was the primary before, and may have the right values: {operator.command('review')}"
    elif disputed.uncompared_source:
        text += f". Either may be right, since the primary was never compared with {disputed.uncompared_source}"
    return CandidateWarning(text, action)


def list_candidate_warnings(
    operator: OperatorAccount,
    primary: str,
    candidates: Collection[str],
    *,
    relay_user: str = "",
    disputed: Disputed = UNDISPUTED,
) -> list[str]:
    """Return a line for each candidate that lacks accounts, and one for each that has other settings."""
    settings = (find_settings_warning(operator, primary, each, disputed) for each in sorted(candidates))
    lacking = sorted({*candidates} - {disputed.holder_of_accounts})
    accounts = (find_warning(operator, primary, each, relay_user=relay_user) for each in lacking)
    return [str(each) for each in (*accounts, *settings) if each]


def copy_settings(
    operator: OperatorAccount,
    primary: str,
    address: str,
    report: Callable[[str], None],
    disputed: Disputed = UNDISPUTED,
) -> list[str]:
    """Give a fresh copy the primary's values. Return notes on what is left to do."""
    copied: list[Difference] = []
    # The comparison at the end names whatever has failed.
    with suppress(KingbusError), closing(operator.create_server_connection(address)) as server:
        for each in compare_settings(operator, primary, address, disputed):
            with suppress(ServerRefusedError):
                if each.statement:
                    server.ask(each.statement)
                    copied.append(each)
            if each.statement and not server.is_connected:
                break
    if copied:
        report(f"gave {address} the primary's {', '.join(each.name for each in copied)}")
    warning = find_settings_warning(operator, primary, address, disputed)
    return [*_advise_on_restart(address, copied), *([str(warning)] if warning else [])]


def _advise_on_restart(address: str, copied: Sequence[Difference]) -> list[str]:
    fleeting, notes = [each for each in copied if not each.lasts], []
    if lines := format_option_lines(fleeting):
        notes.append(f"so that {address} keeps the primary's settings over a restart, add to its my.cnf: {lines}")
    if names := [each.name for each in fleeting if not each.options]:
        notes.append(
            f"{address} has the primary's {', '.join(names)} only until it restarts; set that as the primary does"
        )
    return notes


def promotion_warnings_of_all_candidates(
    member: ClusterConnection, channel: str, account: OperatorAccount
) -> list[str]:
    """Check every replica that is registered as a failover candidate, and return a warning for each problem that would
    prevent its promotion to source.
    """
    entries: list[DatabaseInstance] = []
    with suppress(KingbusError):
        entries = roles.fetch_recorded_servers(member, channel)
    candidates = [each for each in entries if each.role == ROLE_REPLICA and each.may_promote]
    return [
        note
        for e in candidates
        for note in _list_promotion_warnings(member, channel, account, e.address, e, records=True)
    ]


def promotion_warnings_of_server(
    member: ClusterConnection, channel: str, account: OperatorAccount, address: str
) -> list[str]:
    """Return a warning for each problem that would prevent promoting the server at `address` to source. The server need
    not be registered with the cluster.
    """
    entry = None
    with suppress(KingbusError):
        entry = roles.fetch_instance_by_address(member, channel, address)
    is_candidate = entry is not None and entry.role == ROLE_REPLICA and entry.may_promote
    warnings = list(_list_promotion_warnings(member, channel, account, address, entry if is_candidate else None))
    with suppress(KingbusError):
        status = member.api.get_binlog_syncer_status(channel=channel)
        warnings += list_candidate_warnings(
            account,
            get_source_address(status),
            [address],
            relay_user=status["mysql_user"],
            disputed=Disputed.from_status(status),
        )
    return warnings


def _list_promotion_warnings(
    member: ClusterConnection,
    channel: str,
    account: OperatorAccount,
    address: str,
    entry: DatabaseInstance | None,
    *,
    records: bool = False,
) -> Iterator[str]:
    """Yield a warning for each problem that would prevent promoting the server at `address` to source. With `records`,
    the cluster is also told of the server's replication filters.

    If the server cannot be checked, yield a warning instead of raising, because the command that prints these warnings
    has already done its work.
    """
    doctor = f"kingbus doctor --as {quote_shell_word(account.user)}"
    try:
        relay = PromotionRelayClient(member, FailoverRequest(candidate_address=address, channel=channel)).state()
        with closing(account.create_server_connection(address, seconds=RESPONSE_TIMEOUT_SECONDS)) as server:
            facts = look(server)
            if records:
                report_omissions(member, channel, server, facts)
    except KingbusError as error:
        yield f"it is unknown whether {address} could be promoted: {error}. To check: {doctor}"
        return
    for flaw, reason, *_ in obstacles_to_promotion(entry, facts, relay.own | relay.upstream):
        if flaw not in _TRANSIENT_PROMOTION_OBSTACLES:
            yield f"a promotion would be refused: {reason}. To see how to fix that, run: {doctor}"
