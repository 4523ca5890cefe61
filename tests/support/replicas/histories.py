"""Random histories of a relay: its sources write, rotate, are replaced and lose files, and the relay follows them.

Each transaction has a serial number in its XID event, so that a test can tell what a dump has delivered.
"""

import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from uuid import UUID

from kingbus.base.pb.command_pb2 import (
    AcceptGap,
    Command,
    Purge,
    ReceiverSession,
    SourceChoice,
    SourceConfig,
    SourceRange,
    SourceSettings,
    SourceSkip,
)
from kingbus.mysql.binlog.event_starts import Finding, SourceSight
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EventHeader
from kingbus.relay.source.modes import Mark, plan_change
from kingbus.relay.state.places import build_place
from kingbus.relay.state.source_variables import settings_for_next_connection
from tests.support.relay_logs import GTID, QUERY, ROWS, XID, BinlogFile, Cutter, packets_of
from tests.support.relay_node import RelayNode

ANONYMOUS_GTID = 34
_ADDRESS = "db:3306"


@dataclass(frozen=True)
class Transaction:
    serial: int
    uuid: bytes
    """Empty for an anonymous transaction."""
    number: int

    @property
    def gtids(self) -> GtidSet:
        found = GtidSet()
        if self.uuid:
            found.add(self.uuid, "", self.number, self.number)
        return found


@dataclass(frozen=True)
class Offset:
    """What SHOW MASTER STATUS has said, or a reader has noted, and the serial numbers of what lies before it."""

    name: str
    position: int
    gtids: GtidSet
    before: frozenset[int]
    is_in_head: bool = False


@dataclass
class Server:
    uuid: bytes
    files: list[BinlogFile] = field(default_factory=list)
    executed: GtidSet = field(default_factory=GtidSet)
    serials: set[int] = field(default_factory=set)
    offsets: list[Offset] = field(default_factory=list)
    written: int = 0
    has_gtids: bool = False

    def begin_file(self, number: int) -> None:
        file = BinlogFile(f"binlog.{number:06}", self.uuid, self.executed.copy(), server_id=self.uuid[-1])
        if self.files:
            self.files[-1].rotate(file.name)
        self.files.append(file)
        for position in 4, file.end:
            self._note_offset(position, is_in_head=True)

    def rotate(self) -> None:
        self.begin_file(int(self.files[-1].name.rpartition(".")[2]) + 1)

    def log(self, transaction: Transaction) -> None:
        file, inside = self.files[-1], {"in_transaction": True}
        body = b"\x01" + (transaction.uuid or bytes(16)) + transaction.number.to_bytes(8, "little") + bytes(17)
        file._add(
            GTID if transaction.uuid else ANONYMOUS_GTID,
            body,
            gtid=(transaction.uuid, "", transaction.number),
            **inside,
        )
        file._add(QUERY, bytes(13) + b"\0BEGIN", **inside)
        file._add(ROWS, bytes(10), **inside)
        file._add(XID, transaction.serial.to_bytes(8, "little"), ends=True, **inside)
        self.executed.update(transaction.gtids)
        self.serials.add(transaction.serial)
        self._note_offset(file.end)

    def _note_offset(self, position: int, *, is_in_head: bool = False) -> None:
        name = self.files[-1].name
        self.offsets.append(Offset(name, position, self.executed.copy(), frozenset(self.serials), is_in_head))


class History:
    """A relay and its sources. `order` has all transactions that a reader must get, also those in a gap."""

    def __init__(self, seed: int) -> None:
        self._dice = dice = random.Random(seed)
        self.node = RelayNode()
        self.by_position = dice.random() < 0.5
        self.has_changed_mode = False
        self.servers: list[Server] = []
        self.sources: dict[int, Server] = {}
        """The source of each epoch."""
        self.order: list[Transaction] = []
        self.given_up: set[int] = set()
        self.steps: list[str] = ["without GTIDs" if self.by_position else "with GTIDs"]
        self._serial = 0
        self._epoch = 1
        self._pulled = 0, 0
        """The file of the source, and the event in it, that the relay needs next."""
        self._begin()

    @property
    def source(self) -> Server:
        return self.servers[-1]

    async def look_at_source(self, epoch: int, name: str, position: int) -> SourceSight:
        """Answer as the present source would."""
        assert epoch == self._epoch
        file = next((each for each in self.source.files if each.name == name), None)
        if file is None:
            return SourceSight(Finding.NOT_SHOWN)
        is_start = position in {file.end, *(event.start for event in file.events)}
        origin = EventHeader.decode(file.events[0].data).timestamp, file.server_id
        return SourceSight(Finding.EVENT if is_start else Finding.NO_EVENT, origin, file.previous)

    def play(self, count: int) -> Iterator[None]:
        """Take so many steps, and yield whenever the relay has all that its source has."""
        steps = [self._write] * 4 + [self._rotate] * 3 + [self._switch] * 2
        steps += [self._lose_files, self._purge, self._change_mode]
        yield
        for _ in range(count):
            step = self._dice.choice(steps)
            self.steps.append(step.__name__.lstrip("_"))
            step()
            self._pull()
            yield

    def _begin(self) -> None:
        self._add_server()
        for _ in range(self._dice.choice([0, 0, 2])):
            self._commit()
        from_now = not self.by_position and self._dice.random() < 0.6
        self.steps.append("from now" if from_now else "from the oldest file")
        self._configure(start_from="now" if from_now else "")
        self._open_session(start_set=self.source.executed.encode() if from_now else b"")
        self._pull(skip_to=len(self.source.files[-1].events) if from_now else 0)

    def _add_server(self) -> Server:
        server = Server(UUID(int=len(self.servers) + 1).bytes)
        server.has_gtids = not self.by_position or self._dice.random() < 0.3
        if self.servers:
            server.has_gtids |= self.source.has_gtids
            server.executed, server.serials = self.source.executed.copy(), set(self.source.serials)
        self.servers.append(server)
        server.begin_file(self._dice.randint(1, 4))
        return server

    def _commit(self, server: Server | None = None, *, is_needed: bool = True) -> Transaction:
        server = server or self.source
        self._serial += 1
        has_gtid = server.has_gtids
        server.written += has_gtid
        transaction = Transaction(self._serial, *((server.uuid, server.written) if has_gtid else (b"", self._serial)))
        server.log(transaction)
        if is_needed:
            self.order.append(transaction)
        return transaction

    def _write(self) -> None:
        for _ in range(self._dice.randint(1, 2)):
            self._commit()

    def _rotate(self) -> None:
        self.source.rotate()

    def _switch(self) -> None:
        """Let a replica take over, which has logged the source's last transactions too."""
        blue, dice = self.source, self._dice
        green = self._add_server()
        for _ in range(dice.randint(0, 3)):
            if dice.random() < 0.3:
                green.rotate()
            else:
                copied = self._commit(blue)
                if green.has_gtids and not copied.uuid:
                    # ASSIGN_GTIDS_TO_ANONYMOUS_TRANSACTIONS
                    green.written += 1
                    copied = Transaction(copied.serial, green.uuid, green.written)
                green.log(copied)
        self._pull(blue)
        if not self.by_position and dice.random() < 0.3:
            self.steps.append("given up")
            stray = self._commit(blue, is_needed=False)
            self._pull(blue)
            self.given_up.add(stray.serial)
            self._choose(given_up=stray.gtids)
        if not self.by_position and dice.random() < 0.3:
            self.steps.append("waived")
            waived = self._commit(is_needed=False)
            self.node.command(Command(accept_gap=AcceptGap(gtids=waived.gtids.encode(), waives=True)))
        self._go_on_at_end(is_gap=False)

    def _lose_files(self) -> None:
        """Let the source purge transactions that the relay has not read."""
        lost = self._commit()
        self.source.rotate()
        if not self.by_position:
            self.node.command(Command(accept_gap=AcceptGap(gtids=lost.gtids.encode(), keeps_files=True)))
        self._go_on_at_end(is_gap=True)

    def _go_on_at_end(self, *, is_gap: bool) -> None:
        source, self._epoch = self.source, self._epoch + 1
        self._choose(is_gap=is_gap if self.by_position else None)
        self._open_session()
        self._pulled = len(source.files) - 1, 0
        self._pull(skip_to=len(source.files[-1].events))

    def _purge(self) -> None:
        kept = self._dice.choice(self.node.relay.state.files)
        self.node.command(Command(purge=Purge(first_index=kept.first_index)))

    def _change_mode(self) -> None:
        if not self.by_position:
            return
        source = self.source
        if not source.has_gtids:
            source.has_gtids = True
            source.rotate()
        self._configure(awaits_gtids=True)
        self._choose()
        self._open_session()
        state, committed = self.node.relay.state, source.executed.copy()
        mark = Mark(at_relay=state.executed.copy(), committed=committed, begun=committed)
        if self._dice.random() < 0.5:
            source.rotate()
        self._pull()
        while (change := plan_change(state, mark, is_at_end=True)) is None:
            self._write()
            self._pull()
        self.node.command(Command(source_settings=SourceSettings(session=state.session, change_to_gtids=change)))
        self.by_position, self.has_changed_mode = False, True
        assert state.source_config.mode == "gtid" and state.executed.contains(source.executed)
        self._open_session()

    def _configure(self, start_from: str = "", *, awaits_gtids: bool = False) -> None:
        config = SourceConfig(addresses=[_ADDRESS], user="repl", mode=self._mode, start_from=start_from, started=True)
        config.awaits_gtids = awaits_gtids
        self.node.command(Command(source_config=config))

    @property
    def _mode(self) -> str:
        return "position" if self.by_position else "gtid"

    def _choose(self, *, is_gap: bool | None = None, given_up: GtidSet | None = None) -> None:
        state, uuid, choice = self.node.relay.state, str(UUID(bytes=self.source.uuid)), SourceChoice()
        if state.choice is not None:
            choice.CopyFrom(state.choice)
        choice.number, choice.address, choice.server_uuid = choice.number + 1, _ADDRESS, uuid
        if is_gap is not None:
            ranges = [SourceRange(file_name=self.source.files[-1].name, start=4)]
            choice.place.CopyFrom(build_place(state, uuid, ranges, is_gap=is_gap))
        if given_up is not None:
            choice.given_up = given_up.union(GtidSet.decode(choice.given_up) if choice.given_up else GtidSet()).encode()
        self.node.command(Command(source_choice=choice))
        assert state.choice == choice

    def _open_session(self, start_set: bytes = b"") -> None:
        session = ReceiverSession(member_id=1, term=1, epoch=self._epoch, flavor="mysql", mode=self._mode)
        session.source_uuid, session.source_address = str(UUID(bytes=self.source.uuid)), _ADDRESS
        session.start_set = start_set
        self.sources[self._epoch] = self.source
        session.variables.update(settings_for_next_connection(self.node.relay.state.source))
        self.node.command(Command(receiver_session=session))
        assert self.node.relay.state.session == len(self.node.log.entries)
        self.node.cutter = Cutter(session=len(self.node.log.entries), epoch=self._epoch)

    def _pull(self, server: Server | None = None, *, skip_to: int = 0) -> None:
        """Pull all that is new. With `skip_to`, only the head of the file comes before that event."""
        node, files = self.node, (server or self.source).files
        for at in range(self._pulled[0], len(files)):
            file, first = files[at], self._pulled[1] if at == self._pulled[0] else 0
            if events := file.events[first : 2 if skip_to else None]:
                node.batch(file, packets_of(events))
            if skip_to > 2:
                cutter = node.cutter
                skip = SourceSkip(session=cutter.session, sequence=cutter.sequence, epoch=self._epoch)
                skip.file_name, skip.start_position, skip.end_position = file.name, file.events[1].end, file.end
                node.command(Command(source_skip=skip))
                cutter.sequence += 1
            self._pulled = at, len(file.events)
        assert node.relay.state.visible.position == files[-1].end
