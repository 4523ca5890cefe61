"""Chooses the server to copy from: a replica if one is fit, which spares the source."""

from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.errors import KingbusError
from kingbus.procedures import roles
from kingbus.procedures.loop import Loop, TimeIsOverError
from kingbus.procedures.member import Member
from kingbus.procedures.semi_sync import is_source, source_of
from kingbus.servers.facts import Facts
from kingbus.servers.look import look
from kingbus.servers.server import Account, Server
from kingbus.source.choice.fitness import Flaw, Judgement, judge
from kingbus.state.choice import written_by
from kingbus.state.instances import REPLICA, SOURCE, Instance

_HARMLESS: Final = (Flaw.NOT_PERMITTED, Flaw.PRIVILEGES, Flaw.PLUGIN, Flaw.UNSUPPORTED)
"""Flaws that prevent a server's promotion, but not a copy from it."""
_SECONDS_MAX: Final = 120.0
_STALL_SECONDS_MAX: Final = 15.0
"""How long the relay may receive nothing while it lacks transactions of the source."""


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
                    return self._checked(entry, report)
                except KingbusError as error:
                    report(f"not copying from {entry.address}: {error}")
        address = named or source_of(self._status)
        return self._checked(roles.entry_at(self._member, self._channel, address), report)

    def _checked(self, entry: Instance, report: Callable[[str], None]) -> Facts:
        with closing(self._account.at(entry.address, login_seconds=5.0)) as server:
            facts = look(server)
            if facts.uuid == self._target.identity:
                raise KingbusError(f"{self._target.address} cannot be copied from itself")
            if entry.identity not in {"", facts.uuid}:
                raise KingbusError(f"{entry.address} is another server now: {facts.uuid}")
            self._check_transactions(entry, facts, report)
            self._check(server, facts)  # last, because it may install a plugin
        return facts

    def _check_transactions(
        self, entry: Instance, facts: Facts, report: Callable[[str], None]
    ) -> None:
        """Refuse a donor from whose copy the relay could not continue."""
        relayed = GtidSet.parse(self._status["executed_gtid_set"])
        # `--from` may name the source by another address, such as one of IPv4.
        is_the_source = entry.role == SOURCE or is_source(self._status, facts)
        if is_the_source:
            needed = written_by(facts.uuid, relayed)
        else:
            needed = written_by(self._target.identity, relayed)  # a replica skips its own events
            self._judge(entry, facts)
            if facts.lacks(GtidSet.parse(self._status["purged_gtid_set"])):
                raise KingbusError(f"{entry.address} lacks transactions that the relay has purged")
        if facts.lacks(needed):
            raise KingbusError(f"{entry.address} lacks transactions that the copy must have")
        if is_the_source:
            self._await_relay(facts, report)

    def _await_relay(self, source: Facts, report: Callable[[str], None]) -> None:
        """Wait until the relay has what the source has logged, while the relay makes progress."""
        loop, last = Loop(self._member, _STALL_SECONDS_MAX, report, quiet=2.0), ""
        logged = source.executed.subtract(source.purged)

        def turn() -> str | None:
            nonlocal last
            status = self._member.api.get_binlog_syncer_status(channel=self._channel)
            if status["executed_gtid_set"] != last:
                last = status["executed_gtid_set"]
                loop.grant(_STALL_SECONDS_MAX)
            if replace(source, executed=GtidSet.parse(last)).lacks(logged):
                return f"the relay lacks transactions of {source.address}"
            return None

        try:
            loop.run(turn)
        except TimeIsOverError as error:
            raise KingbusError(
                f"{error}, so it could not serve a copy of that server", hint="kingbus status"
            ) from error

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
