"""Builds warnings about replicas that could not be promoted to source, so that the operator can fix them before a
failover is needed.
"""

from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.texts import quote_shell_word
from kingbus.failover.fitness import PromotionObstacleKind
from kingbus.failover.readiness.candidate_settings import Disputed, list_candidate_warnings
from kingbus.failover.readiness.server_rules import obstacles_to_promotion
from kingbus.failover.shared import roles
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.next_source import FailoverRequest
from kingbus.failover.shared.relay import PromotionRelayClient, get_source_address, report_omissions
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
