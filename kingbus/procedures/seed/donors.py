"""Chooses the server to copy from: a replica if one is fit, which spares the source."""

from collections.abc import Callable
from contextlib import closing
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.errors import KingbusError
from kingbus.procedures import roles
from kingbus.procedures.member import Member
from kingbus.procedures.semi_sync import source_of
from kingbus.servers.facts import Facts
from kingbus.servers.look import look
from kingbus.servers.server import Account, Server
from kingbus.source.choice.fitness import Flaw, Judgement, judge
from kingbus.state.choice import written_by
from kingbus.state.instances import REPLICA, SOURCE, Instance

_HARMLESS: Final = (Flaw.NOT_PERMITTED, Flaw.PRIVILEGES, Flaw.PLUGIN, Flaw.UNSUPPORTED)
"""Flaws that prevent a server's promotion, but not a copy from it."""
_SECONDS_MAX: Final = 120.0


class Donors:
    """Finds a donor for the entry `target`. `check` raises KingbusError for an unusable one."""

    def __init__(
        self,
        member: Member,
        channel: str,
        account: Account,
        target: Instance,
        check: Callable[[Server, Facts], None],
    ) -> None:
        self._member = member
        self._channel = channel
        self._account = account
        self._target = target
        self._check = check
        self._status = member.api.get_binlog_syncer_status(channel=channel)

    def choose(self, named: str, report: Callable[[str], None]) -> Facts:
        """Return the `named` donor, else a fit replica, else the source. Raises KingbusErrors."""
        # The last one first, since guards prefer the first for a promotion.
        for entry in () if named else reversed(roles.entries(self._member, self._channel)):
            if entry.role == REPLICA and entry.address != self._target.address:
                try:
                    return self._checked(entry)
                except KingbusError as error:
                    report(f"not copying from {entry.address}: {error}")
        address = named or source_of(self._status)
        return self._checked(roles.entry_at(self._member, self._channel, address))

    def _checked(self, entry: Instance) -> Facts:
        with closing(self._account.at(entry.address, login_seconds=5.0)) as server:
            facts = look(server)
            if facts.uuid == self._target.identity:
                raise KingbusError(f"{self._target.address} cannot be copied from itself")
            if entry.identity not in {"", facts.uuid}:
                raise KingbusError(f"{entry.address} is another server now: {facts.uuid}")
            self._check(server, facts)
        relayed = GtidSet.parse(self._status["executed_gtid_set"])
        if entry.role == SOURCE:
            needed = written_by(facts.uuid, relayed)
        else:
            needed = written_by(self._target.identity, relayed)  # a replica skips its own events
            self._judge(entry, facts)
        if facts.lacks(needed):
            raise KingbusError(f"{entry.address} lacks transactions that the copy must have")
        return facts

    def _judge(self, entry: Instance, facts: Facts) -> None:
        (row,) = self._member.api.get_binlog_syncer_candidates(
            to=entry.address,
            accept_loss=True,
            send_password=True,
            channel=self._channel,
            seconds=_SECONDS_MAX,
        )
        ours = frozenset(link.address for link in facts.links)
        found = judge(entry, facts, Judgement.of(row), ours=ours, waived=_HARMLESS)
        if not found.is_promotable and found.verdict != "source":
            raise KingbusError(found.reason, hint="name another donor, or leave out --from")
