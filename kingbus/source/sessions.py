"""The receiver's sessions with a source, one at a time.

The steps of a session:

1. Connect, log in, and ask for the source's settings.
2. Compare GTID sets.
3. Propose a ReceiverSession and wait until *this node* has applied it. That fixes where to resume.
4. Only then send the dump command.
5. Propose the batches, with many proposals in flight. They are never forwarded to another leader.

A session ends with the first proposal that is refused or lost, with the connection, or when the
receiver cancels it.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

import trio

from kingbus import log, metrics
from kingbus.binlog.errors import (
    AnonymousTransactionError,
    BeginsInsideError,
    BrokenFileError,
    DifferentFileError,
    HalfTransactionError,
    HeadReceivedError,
    NextFileError,
    SourceError,
    SourceLostTailError,
    UnknownFileError,
)
from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import MARIADB
from kingbus.pb.command_pb2 import Command, ReceiverSession, SourceConfig
from kingbus.relay.channel_log import ChannelLog
from kingbus.relay.proposing import Node, propose_and_apply
from kingbus.source.candidates import Candidates, Identity
from kingbus.source.commands import (
    by_gtid,
    dump_command,
    for_head,
    head_command,
    mariadb_position,
    reachable,
)
from kingbus.source.connection import SourceConnection
from kingbus.source.dated_stream import DatedStream
from kingbus.source.differing import DifferingSources
from kingbus.source.facts import (
    GTID,
    POSITION,
    SourceFacts,
    SourceSettings,
    SourceUnreachableError,
    is_present,
    lost_way,
    misfit,
    plan_session,
    start_file,
    warnings_of,
)
from kingbus.source.following import Following, choice
from kingbus.source.group import Group, known_group, members_of, reason_to_leave, with_group
from kingbus.source.history import WITHOUT_GTIDS, HistoryDiffersError, differing
from kingbus.source.mode_change import kept_settings
from kingbus.source.parting import Parting
from kingbus.source.pump import Pump, SessionOverError
from kingbus.source.watch import LeftGroupError, SourceWatch, beside
from kingbus.state.changes import VisibleEnd
from kingbus.state.command import in_older_words, version_needed
from kingbus.state.records import RECEIVED_VERSION

_log = log.get_logger("receiver")


@dataclass(slots=True)
class Retry:
    """What the next session must do differently because of the last one's error."""

    new_epoch: bool = False
    """The source has a different file under the same name."""
    by_gtid: bool = False
    """Ask by GTID set, since the source no longer has that file, or cannot read on in it."""
    broken_at: VisibleEnd | None = None
    """What the relay had when the source could not read on."""
    head_of: str = ""
    """The last file of which the relay lacked the head."""
    head_is_wanted: bool = False
    """The next session receives only that head."""

    def learn(self, error: SourceError) -> bool:
        """Whether the next session avoids this error, so that it can start at once."""
        if isinstance(error, DifferentFileError):
            _log.warning("a new epoch begins", reason=str(error))
            self.new_epoch = True
            return True
        if isinstance(error, NextFileError):
            _log.warning("skipping the end of the source's file", reason=str(error))
            self.by_gtid = True
            return True
        if isinstance(error, UnknownFileError):
            _log.warning("the source is asked by GTID set", reason=str(error))
            is_first = not self.by_gtid
            self.by_gtid = True
            return is_first
        if isinstance(error, HeadReceivedError):
            return True
        if isinstance(error, BeginsInsideError):
            is_another = error.file_name != self.head_of
            self.head_of, self.head_is_wanted = error.file_name, True
            return is_another
        return False

    def events_came(self) -> None:
        """The source accepted the dump."""
        self.by_gtid = False


class Sessions:
    """Runs the sessions. The public fields are for the receiver and its status."""

    def __init__(
        self,
        *,
        node: Node,
        relay: ChannelLog,
        identity: Identity,
        candidates: Candidates,
        differing: DifferingSources,
        is_full: Callable[[], bool],
        lowest_version: Callable[[], int],
        going_on: Callable[[], None],
        clock: Callable[[], float],
        patience: float,
        batch_bytes: int,
        counts: metrics.ReceiverMetrics,
        named: Mapping[str, str],
    ) -> None:
        """`going_on` is called when events arrive, `patience` is how many seconds a session waits
        while the reserve is full, and `named` are fields added to log lines. The others are as in
        `Receiver`.
        """
        self._node = node
        self._relay = relay
        self._identity = identity
        self._candidates = candidates
        self._differing = differing
        self._is_full = is_full
        self._lowest_version = lowest_version
        self._going_on = going_on
        self._clock = clock
        self._patience = patience
        self._batch_bytes = batch_bytes
        self._metrics = counts
        self._named = named
        self.retry = Retry()
        self.following = Following(relay=relay, candidates=candidates)
        self.parting = Parting()
        self.takes_first = False
        """The first candidate was chosen by an operator."""
        self.left = ""
        """The candidate that has left its replication group. Used only if there is no other."""
        self.address = ""
        """The candidate in use or tried last."""
        self.asked_at: float | None = None
        """Since when its answers to the login and the first questions are waited for."""
        self.pump: Pump | None = None
        """Set during a dump."""
        self.warnings: tuple[str, ...] = ()
        self.clock_difference = 0.0
        """How many seconds the source's clock is ahead."""
        self.source_keeps_seconds = 0
        """See `SourceSettings.keeps_seconds`; also 0 before the first session."""
        self.proposed = 0
        """Proposals of all finished sessions."""

    async def run(self, config: SourceConfig, address: str) -> None:
        """Runs one session; always raises what ended it."""
        if self.address != address:
            self.address = address
            _log.info("connecting", source=address)
        candidates = self._candidates
        password = candidates.password(config)
        self.asked_at = trio.current_time()
        try:
            connection, facts = await candidates.open(config, address, password)
        finally:
            self.asked_at = None
        try:
            state = self._relay.state
            differs = self._differing.against(facts.server_uuid)
            if differs is not None:
                raise HistoryDiffersError(differs)
            reason = reason_to_leave(
                facts.group,
                members_of(config, state.source),
                is_present=is_present(facts, state.source),
                is_last=address == self.left,
            )
            if reason and not self._is_chosen(config, address):
                raise LeftGroupError(address, reason)
            if address != config.addresses[0] or (state.session and not self.takes_first):
                candidates.refuse_replica(facts)
            facts = await candidates.settled(config, connection, facts, password)
            if not self._compares_itself(facts):
                witnesses = await candidates.witnesses(config, facts)
                if witnesses:
                    connection.close()
                    await candidates.compare(config, facts, password, witnesses)
                    connection, again = await candidates.open(config, address, password)
                    if again.server_uuid != facts.server_uuid:
                        raise SourceUnreachableError(f"{address} became another server")
                    facts = await candidates.settled(config, connection, again, password)
            self.clock_difference = facts.clock - self._clock()
            self._note(facts)
            if config.semi_sync and not await connection.request_semi_sync():
                _log.warning(
                    "the source does not support semi-sync; continuing without it", source=address
                )
            first_file = "" if config.mode == POSITION else None
            if self._relay.state.is_empty:
                first_file = await start_file(config, connection)
            session = await self._begin_session(config, facts)
            await self._dump(config, connection, facts, session, first_file)
        finally:
            self._close(connection)
            if self.pump is not None:
                self.proposed += self.pump.proposed
                self.pump = None
            self._metrics.open_transaction_bytes.set(0)
            self._metrics.semi_sync_active.set(0)

    def _close(self, connection: SourceConnection) -> None:
        acknowledger = self.pump.acknowledger if self.pump is not None else None
        has_semi_sync = acknowledger is not None and acknowledger.is_active
        # MariaDB starts the next dump only after this one has ended.
        is_mysql = self._relay.state.flavor != MARIADB
        if has_semi_sync and is_mysql and not self._node.leadership.is_ready:
            self.parting.begin(connection)
        else:
            connection.close()

    def _is_chosen(self, config: SourceConfig, address: str) -> bool:
        """Whether an operator has just chosen this candidate."""
        return self.takes_first and address == config.addresses[0]

    def _compares_itself(self, facts: SourceFacts) -> bool:
        """Whether the dump itself will show a different history: it resumes in the last file."""
        state = self._relay.state
        if not is_present(facts, state.source) or state.accepted_gap:
            return False
        return not (self.retry.new_epoch or self.retry.by_gtid) and state.resume_point().by_position

    async def _begin_session(self, config: SourceConfig, facts: SourceFacts) -> int:
        """Proposes the session and returns its number after this node has applied it."""
        known = self._relay.state.source
        plan = plan_session(self._relay.state, config, facts, new_epoch=self.retry.new_epoch)
        kept = kept_settings(self._relay.state, config, lowest_version=self._lowest_version())
        # A source that an operator has chosen replaces the group that the log knows.
        replaces_group = facts.group is not None and self._is_chosen(config, facts.address)
        chosen = choice(
            {} if replaces_group or known is None else known.variables,
            facts.group,
            first=config.addresses[0],
            address=facts.address,
        )
        wanted = ReceiverSession(
            channel=self._relay.state.channel,
            member_id=self._node.member_id,
            term=self._node.leadership.term,
            epoch=plan.epoch,
            source_uuid=facts.server_uuid.lower(),
            source_id=facts.server_id,
            source_version=facts.version,
            flavor=facts.flavor,
            start_set=plan.start_set.encode(),
            source_address=facts.address,
            variables=with_group(
                {**facts.variables, **kept, **chosen},
                facts.group,
                {} if replaces_group else known_group(config, known),
                found_by=config.addresses[0],
            ),
            mode=config.mode or GTID,
            gtid_mode=facts.gtid_mode.upper(),
        )
        if self._lowest_version() < version_needed(Command(receiver_session=wanted)):
            in_older_words(wanted)
        session = await propose_and_apply(self._node, Command(receiver_session=wanted))
        state = self._relay.state
        if state.session != session:
            raise SessionOverError("the log refused the receiver's session")
        self.retry.new_epoch = self.takes_first = False
        if config.mode != POSITION:
            # Batches of an earlier session may have been applied since the first comparison.
            error = misfit(facts, state.executed, known=known)
            if error is not None:
                raise error
        self._metrics.sessions.inc()
        return session

    async def _dump(
        self,
        config: SourceConfig,
        connection: SourceConnection,
        facts: SourceFacts,
        session: int,
        first_file: str | None,
    ) -> None:
        point = self._relay.state.resume_point()
        assert point.session == session
        if self.retry.by_gtid:
            point = by_gtid(point)
        point = reachable(point, facts.version, facts.flavor)
        head_only, self.retry.head_is_wanted = self.retry.head_is_wanted, False
        if head_only:
            point, first_file = for_head(point), self.retry.head_of
        stream = DatedStream(
            point,
            received_time=self._received_time,
            first_rotate_has_crc=facts.checksum != "NONE",
            batch_bytes=self._batch_bytes,
            is_numbered=not config.compression,
            head_only=head_only,
        )
        server_id = self._identity.server_id_of(config)
        if head_only:
            command, body = head_command(self.retry.head_of, server_id=server_id)
        else:
            had = mariadb_position(point) if facts.flavor == MARIADB else None
            # With a position, MariaDB ignores the file's name and skips its empty files.
            if had is not None and (first_file is None or config.mode == POSITION):
                await connection.go_on_from(had)
            command, body = dump_command(
                point, server_id=server_id, flavor=facts.flavor, first_file=first_file
            )
        await connection.start_dump(command, body)
        by_position = point.by_position or first_file is not None
        _log.info(
            "dump requested",
            source=facts.address,
            session=session,
            epoch=point.epoch,
            by="gtid set" if point.gtid_mode and not by_position else "position",
            file=point.file_name or first_file,
            position=point.dump_position,
        )
        self.pump = Pump(
            connection,
            stream,
            node=self._node,
            relay=self._relay,
            session=session,
            semi_sync=config.semi_sync,
            is_full=self._is_full,
            patience=self._patience,
            going_on=self._going_on,
            counts=self._metrics,
        )
        self._note_semi_sync(is_on=facts.semi_sync)
        watch = SourceWatch(
            lambda: self._candidates.connect(
                config, facts.address, self._candidates.password(config)
            ),
            node=self._node,
            relay=self._relay,
            session=session,
            facts=facts,
            lowest_version=self._lowest_version,
            changed=self._note,
            follow=lambda group: self._follow(config, group),
            identity=(server_id, self._identity.server_uuid_of(config)),
            registered=connection.registered,
            reported=lambda: self._identity.reported(facts.address),
        )
        try:
            await beside(self.pump.run, watch.run)
        except SourceLostTailError as error:
            if not point.gtid_mode or not point.by_position:
                raise
            # The GTID sets fit, but the file differs. The next session compares the transactions.
            raise DifferentFileError(str(error)) from error
        except (BrokenFileError, HalfTransactionError) as error:
            reached = self._relay.state.visible
            # By position, the source never gets past the place where it crashed.
            self.retry.by_gtid = point.gtid_mode
            if not point.gtid_mode or reached == self.retry.broken_at:
                raise
            self.retry.broken_at = reached
            raise NextFileError(str(error)) from error
        except AnonymousTransactionError as error:
            if self._relay.state.is_empty or config.mode == POSITION:
                raise
            # Once the source has purged them, nothing else would show that they are missing.
            raise HistoryDiffersError(differing(facts, WITHOUT_GTIDS, GtidSet())) from error
        except SourceError as error:
            if point.gtid_mode:
                raise
            raise lost_way(error) from error

    async def _follow(self, config: SourceConfig, group: Group | None) -> None:
        """Raises OtherMemberError; logs it if the member that is wanted cannot be pulled from."""
        before = self.following.problem
        await self.following.look(config, group)
        if self.following.problem and not before:
            _log.warning(self.following.problem, source=self.address, **self._named)

    def _received_time(self) -> int:
        """The Unix time, or 0 while a member does not know this field."""
        return int(self._clock()) if self._lowest_version() >= RECEIVED_VERSION else 0

    def _note_semi_sync(self, *, is_on: bool) -> None:
        if self.pump is not None and self.pump.acknowledger is not None:
            self.pump.acknowledger.is_on = is_on

    def _note(self, told: SourceFacts | SourceSettings) -> None:
        """Remember the source's current settings and log new warnings."""
        self._candidates.note_size(told.variables)
        self.source_keeps_seconds = told.keeps_seconds
        self._note_semi_sync(is_on=told.semi_sync)
        warnings = warnings_of(told)
        if warnings != self.warnings:
            for warning in warnings:
                _log.warning(warning, source=self.address, **self._named)
            self.warnings = warnings
