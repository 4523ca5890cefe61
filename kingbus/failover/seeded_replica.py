"""Makes a replica from a copy: seeds a server, and attaches it to the relay."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from kingbus.failover.adoption.runner import InstanceAddRun
from kingbus.failover.readiness.candidate_settings import Disputed, copy_settings
from kingbus.failover.rejoin.runner import FormerSourceRejoiner, RejoinOptions, fence_and_detach_server
from kingbus.failover.review.runner import compare_with_former_source
from kingbus.failover.seed.runner import SeedOptions, ServerSeeder
from kingbus.failover.shared import rights
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.relay import get_source_address


class SeededReplica:
    """The server that `adding` names. The constructor and all methods block, and raise KingbusError."""

    def __init__(
        self,
        member: ClusterConnection,
        adding: RejoinOptions,
        report: Callable[[str], None],
        *,
        command: str,
        may_promote: bool,
        donor: str = "",
        may_erase: bool = False,
    ) -> None:
        options = SeedOptions(
            address=adding.address,
            account=adding.account,
            channel=adding.channel,
            donor_address=donor,
            command=command,
            may_erase_tables=may_erase,
            may_promote=may_promote,
            replication_privileges=rights.REQUIRED_REJOIN_PRIVILEGES,
        )
        self._member, self._options, self._report = member, options, report
        # Before the slow copy, because this fails if no replica could attach to the relay.
        self._attachment = FormerSourceRejoiner(member, replace(adding, has_fresh_copy=True), report)
        self._copy = ServerSeeder(
            member,
            options,
            report,
            isolate=partial(fence_and_detach_server, member, adding, report),
            prove_relay=InstanceAddRun(member, adding, report).check_relay_login,
        )

    def check(self) -> None:
        self._copy.check()

    def run(self) -> list[str]:
        """Copy and attach, and return the notes for the operator."""
        options, leftovers = self._options, []
        if options.may_erase_tables:
            # A former source may have the last right values, which the primary's would replace below.
            leftovers = compare_with_former_source(self._member, options.channel, options.account, options.address)
        self._copy.run()
        # Before it replicates, because a guard may promote it from then on.
        status = self._member.api.get_binlog_syncer_status(channel=options.channel)
        source = get_source_address(status)
        notes = copy_settings(options.account, source, options.address, self._report, Disputed.from_status(status))
        self._attachment.run(judge_copy=self._copy.find_reason_copy_is_suspect)
        self._copy.check_new_replica_data()
        return self._attachment.notes + self._copy.notes + leftovers + notes
