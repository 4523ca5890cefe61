"""Chooses the server (the donor) from which `kingbus instance seed` copies data. A healthy replica is preferred, to
keep the load off the source.

A copy inherits any errors in the donor's data, so a replica whose data may be wrong is used only if the operator names
it.
"""

from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from typing import Final

from kingbus.admin.health.report import get_receiver_error_code
from kingbus.base.errors import KingbusError
from kingbus.base.problems import ProblemCode
from kingbus.failover.fitness import PromotionObstacleKind, assess_promotion_fitness
from kingbus.failover.shared import relay, roles
from kingbus.failover.shared.contents import describe_missing_tables
from kingbus.failover.shared.loop import DeadlinePassedError, PollingLoop
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.relay import get_source_address, is_relay_source, report_omissions
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.relay.source.choice.ranking import PromotionAssessment
from kingbus.relay.state.choice import select_gtids_written_by
from kingbus.relay.state.instances import ROLE_REPLICA, ROLE_SOURCE, DatabaseInstance

_OBSTACLES_IGNORED_FOR_DONORS: Final = (
    PromotionObstacleKind.PRIVILEGES,
    PromotionObstacleKind.PLUGIN,
    PromotionObstacleKind.UNSUPPORTED,
)
"""The problems, such as missing privileges, that keep a replica from being promoted but say nothing about its data.
`kingbus instance seed` may still copy from such a replica.
"""
_OBSTACLES_ALLOWED_FOR_GIVEN_DONOR: Final = (
    PromotionObstacleKind.NOT_PERMITTED,
    PromotionObstacleKind.SUSPECT,
    PromotionObstacleKind.RESTORED,
)
"""The problems that keep a server from being chosen automatically as the origin of a copy. An operator may still name
such a server with `--from`.
"""
_COMPARISON_SECONDS_MAX: Final = 120.0
_RELAY_STALL_SECONDS_MAX: Final = 15.0
"""Before copying from the source, `kingbus instance seed` waits for the relay to catch up. It gives up if the relay
receives nothing for this many seconds.
"""


@dataclass(frozen=True, slots=True)
class Donor:
    """The server from which `kingbus instance seed` copies the data. `suspect_reason` says why that server's rows may
    differ from the source's, or is empty. A copy of a suspect server is marked as suspect too.
    """

    facts: DatabaseServerFacts
    suspect_reason: str


@dataclass(eq=False, repr=False)
class DonorChooser:
    """Chooses the server (the donor) from which `kingbus instance seed` copies the data to the server `target`. The
    callback `check` makes further checks, and raises KingbusError if a donor is unusable.
    """

    member: ClusterConnection
    channel: str
    account: OperatorAccount
    target: DatabaseInstance
    check: Callable[[AdminServerConnection, DatabaseServerFacts], None]
    report: Callable[[str], None]

    def __post_init__(self) -> None:
        self._status = self.member.api.get_binlog_syncer_status(channel=self.channel)

    def choose_donor(self, named: str) -> Donor:
        """Choose the server to copy from: the address `named` if the operator gave one, else a replica that is fit for
        promotion, else the source. Raises KingbusError if the named server or the source is unusable.
        """
        # Try the replicas in reverse order of recording. A failover prefers the first recorded replica, so that replica
        # should be spared the load of the copy.
        for entry in () if named else reversed(roles.fetch_recorded_servers(self.member, self.channel)):
            if entry.role == ROLE_REPLICA and entry.address != self.target.address:
                try:
                    return self._check_donor(entry, is_named=False)
                except KingbusError as error:
                    self.report(f"not copying from {entry.address}: {error}")
        address = named or get_source_address(self._status)
        entry = roles.fetch_instance_by_address(self.member, self.channel, address)
        return self._check_donor(entry, is_named=bool(named))

    def _check_donor(self, entry: DatabaseInstance, *, is_named: bool) -> Donor:
        with closing(self.account.create_server_connection(entry.address, login_seconds=5.0)) as server:
            facts = look(server)
            if facts.uuid == self.target.identity:
                raise KingbusError(f"{self.target.address} cannot be copied from itself")
            if entry.identity not in {"", facts.uuid}:
                raise KingbusError(
                    f"{entry.address} is another server now than the cluster recorded; its UUID is {facts.uuid}"
                )
            # Recognize the source by its server identity too, because `--from` may name it by a different address than
            # the cluster has recorded.
            is_the_source = entry.role == ROLE_SOURCE or is_relay_source(self._status, facts)
            suspect = relay.report_server_start(self.member, self.channel, server, facts)
            suspect = suspect or entry.suspect
            if not is_the_source:
                report_omissions(self.member, self.channel, server, facts)
                self._check_donor_is_promotable(replace(entry, suspect=suspect), facts, is_named=is_named)
            self._check_relay_can_fill_gtid_gap(facts, is_the_source=is_the_source)
            if not is_the_source and (self.target.may_promote or not is_named):
                self._check_donor_has_source_tables(server)
            # Run the caller's check last, because it may install the clone plugin, which a server that fails another
            # check should not get.
            self.check(server, facts)
        return Donor(facts, suspect)

    def _check_donor_has_source_tables(self, donor: AdminServerConnection) -> None:
        """Refuse a donor at which tables of the source are missing or empty. This runs before any data is erased."""
        # Skip the comparison if a server cannot be queried, because a copy must be possible while the source is down.
        # The finished copy is compared with the source again later.
        with suppress(ServerError):
            if lacking := describe_missing_tables(self.member, self.channel, self.account, donor, self.report):
                raise KingbusError(
                    f"{donor.address} lacks tables of the source, or their rows: {lacking}",
                    hint="name another server to copy from with --from, or omit --from. If "
                    "the new replica is never to become the source, add --no-promote",
                )

    def _check_relay_can_fill_gtid_gap(self, facts: DatabaseServerFacts, *, is_the_source: bool) -> None:
        """Refuse a donor that lacks transactions which the relay could not send to its copy, such as purged ones."""
        relayed = GtidSet.parse(self._status["executed_gtid_set"])
        if is_the_source:
            needed = select_gtids_written_by(facts.uuid, relayed)
        else:
            # The server to copy from must have every transaction that the server being overwritten once wrote as a
            # source. The copy could not replicate them, because a replica skips events with its own server_id.
            needed = select_gtids_written_by(self.target.identity, relayed)
            if facts.missing_gtids(GtidSet.parse(self._status["purged_gtid_set"])):
                raise KingbusError(f"{facts.address} lacks transactions that the relay has purged")
        if facts.missing_gtids(needed):
            raise KingbusError(
                f"{facts.address} lacks transactions that a copy of it would need and could not get by replication"
            )
        # A source that has lost commits may have given their GTIDs to other transactions since.
        if is_the_source and get_receiver_error_code(self._status) == ProblemCode.HISTORY_DIFFERS:
            raise KingbusError(
                f"{facts.address} has lost or replaced transactions that the relay has, so a copy "
                "of it would lack them too",
                hint="kingbus status",
            )
        if is_the_source:
            self._wait_for_relay_to_catch_up(facts)

    def _wait_for_relay_to_catch_up(self, source: DatabaseServerFacts) -> None:
        """Before copying from the source, wait until the relay has received all transactions in the source's binary
        log. Raises KingbusError if the relay receives nothing for `_RELAY_STALL_SECONDS_MAX`.
        """
        loop, last = PollingLoop(self.member, _RELAY_STALL_SECONDS_MAX, self.report, quiet=2.0), ""
        logged = source.executed.subtract(source.purged)

        def turn() -> str | None:
            nonlocal last
            status = self.member.api.get_binlog_syncer_status(channel=self.channel)
            if status["executed_gtid_set"] != last:
                last = status["executed_gtid_set"]
                loop.grant(_RELAY_STALL_SECONDS_MAX)
            if source.missing_gtids(logged, had=GtidSet.parse(last)):
                return f"the relay lacks transactions of {source.address}"
            return None

        try:
            loop.run(turn)
        except DeadlinePassedError as error:
            raise KingbusError(
                f"{error}, so a copy of that server could not replicate from the relay", hint="kingbus status"
            ) from error

    def _check_donor_is_promotable(
        self, entry: DatabaseInstance, facts: DatabaseServerFacts, *, is_named: bool
    ) -> None:
        """Raise KingbusError if the replica to copy from has a problem that would keep it from becoming the source,
        because the copy would have the same problem. Some problems are accepted if the operator named the replica
        (`is_named`).
        """
        (row,) = self.member.api.get_binlog_syncer_candidates(
            to=entry.address,
            accept_loss=True,
            send_password=True,
            channel=self.channel,
            seconds=_COMPARISON_SECONDS_MAX,
        )
        ours = frozenset(link.address for link in facts.links)
        waived = _OBSTACLES_IGNORED_FOR_DONORS + (_OBSTACLES_ALLOWED_FOR_GIVEN_DONOR if is_named else ())
        found = assess_promotion_fitness(
            entry, facts, PromotionAssessment.from_candidate_data(row), ours=ours, waived=waived
        )
        if not found.is_promotable and found.verdict != "source":
            raise KingbusError(
                found.reason, hint="name another server to copy from with --from, or omit --from to let kingbus choose"
            )
