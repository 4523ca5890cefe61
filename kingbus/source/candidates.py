"""Checks candidates: connects to them, asks them, and compares them with what the relay has.

These are the steps before a session, and they change nothing, so operators may ask for them too.
The rules are in `facts`, the connection is in `connection`.
"""

import contextlib
import math
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final, Protocol

import trio

from kingbus import log
from kingbus.binlog.gtid import GtidSet
from kingbus.errors import KingbusError
from kingbus.pb.command_pb2 import HistoryDiffers, SourceConfig, TlsOptions
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.channel_log import ChannelLog
from kingbus.secrets import SOURCE_PASSWORD, ClusterSecret, Secret, SecretError
from kingbus.source.connection import HEARTBEAT_SECONDS, SourceConnection
from kingbus.source.facts import (
    ANSWER_SECONDS,
    POSITION,
    SourceBehindError,
    SourceFacts,
    SourceRefusedError,
    SourceUnfitError,
    SourceUnreachableError,
    is_present,
    misfit,
    start_set,
    unanswered,
    unfit_config,
    unfit_flavor,
)
from kingbus.source.fitness import unfit_source
from kingbus.source.history import (
    HistoryDiffersError,
    Witness,
    ask_for,
    can_tell,
    differing,
    ends_of,
    has_in_files,
    is_another,
    lost_by,
    lost_in,
    own_ends,
    record_of_loss,
)
from kingbus.source.mode_change import check_change
from kingbus.source.witnesses import Stored, ask_source, find_stored, last_stored

_log = log.get_logger("receiver")

CHECK_SECONDS_MAX: Final = 10.0
SLOW_SECONDS_MAX: Final = 15.0
"""How far `connect-timeout` extends a request: another member waits 20 s for the leader."""
COMPARE_SECONDS_MAX: Final = 2.0
"""The limit for an operator's request. The receiver waits longer if the source has to read a large
file first."""
SEARCH_SECONDS_MAX: Final = 20.0
"""The limit for finding the first transaction that differs; after that, fewer are named."""
SIZE_SECONDS_MAX: Final = 3.0
"""Short, because an operator is waiting and the answer only matters for a warning."""

MISFIT_TRIES: Final = 3
MISFIT_PAUSE_SECONDS: Final = 0.3
"""A source sends a transaction a moment before its gtid_executed shows it: ask again."""
WITNESS_TRIES: Final = 2
"""A dump that is killed, or whose server shuts down, may end like one that has nothing to send."""


class SourceCheckError(KingbusError):
    """The source cannot be pulled from. Nothing was changed."""

    is_behind = False
    """The source lacks what the relay has, and may still receive it."""


class Identity(Protocol):
    """The server id and uuid that the whole cluster uses, given a configuration."""

    def reported(self, source: str) -> tuple[str, int]: ...
    def server_id_of(self, config: SourceConfig | None) -> int: ...
    def server_uuid_of(self, config: SourceConfig | None) -> str: ...


class Connect(Protocol):
    """Opens a connection and logs in; raises as `SourceConnection.open` does."""

    async def __call__(
        self,
        address: str,
        *,
        user: str,
        password: Secret,
        tls: TlsOptions,
        compression: str,
        seconds: float,
    ) -> SourceConnection: ...


def seconds_to_wait(config: SourceConfig, usual: float) -> float:
    """The limit for one login on an operator's request; longer if `connect-timeout` is set."""
    return max(usual, min(config.connect_timeout, SLOW_SECONDS_MAX))


def slow_login_hint(seconds: float) -> str:
    """What to do after waiting for `seconds_to_wait` in vain."""
    if seconds >= SLOW_SECONDS_MAX:
        return "This command cannot wait longer. If its logins take long, check its DNS look-ups."
    return (
        f"If its logins take long, set source.connect-timeout to {SLOW_SECONDS_MAX:.0f} s or more, "
        f"other than the default of {ANSWER_SECONDS} s; then this waits {SLOW_SECONDS_MAX:.0f} s."
    )


def refuse_cut_off(facts: SourceFacts) -> None:
    """Raise SourceUnreachableError for a member that is cut off from its replication group.

    Not SourceUnfitError, because a group often finds its majority again within seconds.
    """
    if facts.group is not None and facts.group.problem:
        raise SourceUnreachableError(f"{facts.address}: {facts.group.problem}")


class Candidates:
    """Checks the sources of a configuration.

    `binlog_size` is the last known max_binlog_size in bytes, 0 if unknown.
    """

    def __init__(
        self,
        *,
        relay: ChannelLog,
        identity: Identity,
        secret: Callable[[], ClusterSecret | None],
        attached: Callable[[], Collection[str]],
        connect: Connect,
    ) -> None:
        """`secret` returns the cluster key once this node has it, `attached` the uuids of the
        cluster's replicas; `connect` opens a connection to a source.
        """
        self.binlog_size = 0
        self._relay = relay
        self._identity = identity
        self._secret = secret
        self._attached = attached
        self._connect = connect

    def note_size(self, variables: Mapping[str, str]) -> None:
        """Remember max_binlog_size, if it is among the source's variables."""
        size = variables.get("max_binlog_size", "")
        if size.isdecimal():
            self.binlog_size = int(size)

    async def connect(
        self, config: SourceConfig, address: str, password: Secret
    ) -> SourceConnection:
        """A connection that is logged in; the caller closes it."""
        return await self._connect(
            address,
            user=config.user,
            password=password,
            tls=config.tls,
            compression=config.compression,
            seconds=config.connect_timeout or ANSWER_SECONDS,
        )

    async def open(
        self, config: SourceConfig, address: str, password: Secret
    ) -> tuple[SourceConnection, SourceFacts]:
        """A connection to a source that passes all checks, with its facts; the caller closes it."""
        own_id = self._identity.server_id_of(config)
        own_uuid = self._identity.server_uuid_of(config)
        connection = await self.connect(config, address, password)
        try:
            facts = await connection.ask(replica_uuid=own_uuid, heartbeat_seconds=HEARTBEAT_SECONDS)
            refuse_cut_off(facts)
            reason = unfit_source(
                facts, own_id=own_id, own_uuid=own_uuid, mode=config.mode, flavor=config.flavor
            )
            if reason:
                raise SourceUnfitError(f"{address}: {reason}")
            host, port = self._identity.reported(address)
            await connection.register(server_id=own_id, host=host, port=port)
            self.binlog_size = facts.max_binlog_size
        except BaseException:
            connection.close()
            raise
        return connection, facts

    def password(self, config: SourceConfig) -> Secret:
        """The stored password, as it is now. Raises SourceUnreachableError, SourceUnfitError."""
        stored = self._relay.state.source_config
        if stored is not None and stored.user == config.user:
            config = stored  # it may have changed since the session began
        if not config.HasField("password"):
            return Secret("")
        secret = self._secret()
        if secret is None:
            raise SourceUnreachableError("this node does not have the cluster key yet")
        try:
            return Secret(secret.open(config.password, SOURCE_PASSWORD))
        except SecretError as error:
            raise SourceUnfitError(f"the stored password cannot be read: {error}") from error

    def refuse_replica(self, facts: SourceFacts) -> None:
        """Raise SourceUnreachableError if the candidate replicates from this relay.

        Such a server has all that the relay has and would never get more. It becomes a source only
        when it is promoted, and until then the current source may come back. The first candidate
        is not checked when an operator has just chosen it.
        """
        if facts.server_uuid.lower() in {uuid.lower() for uuid in self._attached()}:
            raise SourceUnreachableError(
                f"{facts.address} replicates from this relay; it can be used once it is promoted"
            )

    async def settled(
        self,
        config: SourceConfig,
        connection: SourceConnection,
        facts: SourceFacts,
        password: Secret,
        *,
        patience: float = math.inf,
    ) -> SourceFacts:
        """The facts, asked for again while the GTID sets do not fit; raises SourceMissesError.

        Raises HistoryDiffersError if it can never get what it lacks. Finding all that was lost may
        take `patience` seconds, and closes the connection.
        """
        await check_change(self._relay.state, config, facts, connection)
        tries = 0
        while config.mode != POSITION:
            state, tries = self._relay.state, tries + 1
            has = start_set(config, facts) if state.is_empty else state.executed
            error = misfit(facts, has, known=state.source)
            if error is None:
                return facts
            if tries == MISFIT_TRIES:
                lost = GtidSet() if state.is_empty else lost_by(facts, has, state.source)
                if not lost:
                    raise error
                connection.close()
                lost = await self._all_lost(config, facts, password, lost, patience)
                raise HistoryDiffersError(record_of_loss(facts, lost, state.source))
            await trio.sleep(MISFIT_PAUSE_SECONDS)
            executed, purged, owned = await connection.gtid_sets()
            facts = replace(facts, gtid_executed=executed, gtid_purged=purged, gtid_owned=owned)
        return facts

    async def witnesses(self, config: SourceConfig, facts: SourceFacts) -> list[Stored]:
        """Stored transactions for `compare`, as far as a binary log there has them.

        The last one, and the last ones that the source wrote itself. In a ring the last one may
        have come from another server, which gives it back to a source that was put back.
        """
        state = self._relay.state
        if config.mode == POSITION or state.accepted_gap:
            return []
        last = await last_stored(self._relay)
        if last is None:
            return []
        found = [last]
        for gtid in own_ends(facts, state.executed):
            own = await find_stored(self._relay, *gtid) if gtid != last[0].gtid else None
            if own is not None:
                found.append(own)
        return [each for each in found if self._can_tell(facts, each)]

    async def compare(
        self,
        config: SourceConfig,
        facts: SourceFacts,
        password: Secret,
        witnesses: Sequence[Stored],
        *,
        patience: float = math.inf,
    ) -> None:
        """Raise HistoryDiffersError if the source has another transaction under one of the GTIDs.

        GTID sets alone do not show that: they fit again once the source has written as many other
        transactions under the old numbers. After `patience` seconds it gives up without a result.
        Close every other connection first, since the user may be allowed only one.
        """
        differs: Witness | None = None
        with trio.move_on_after(patience):
            for each in witnesses:
                if await self._is_another(config, facts, password, each):
                    differs = each[0]
                    break
        if differs is None:
            return
        uuid, tag, last = differs.gtid
        give_up_at = trio.current_time() + min(patience, SEARCH_SECONDS_MAX)
        first = await self._first_other(config, facts, password, differs, give_up_at)
        lost = GtidSet()
        lost.add(uuid, tag, first, last)
        reason = f"has other transactions than the relay received under the GTIDs {lost}"
        raise HistoryDiffersError(differing(facts, reason, lost))

    async def _first_other(
        self,
        config: SourceConfig,
        facts: SourceFacts,
        password: Secret,
        differs: Witness,
        give_up_at: float,
    ) -> int:
        """The number of the first transaction that the source has replaced, up to this one."""
        uuid, tag, first = differs.gtid
        same = 0
        with trio.move_on_at(give_up_at), contextlib.suppress(KingbusError):
            while first - same > 1:
                middle = (same + first) // 2
                found = await find_stored(self._relay, uuid, tag, middle)
                if found is not None and await self._is_another(config, facts, password, found):
                    first = middle
                else:
                    same = middle
        return first

    async def _all_lost(
        self,
        config: SourceConfig,
        facts: SourceFacts,
        password: Secret,
        lost: GtidSet,
        patience: float,
    ) -> GtidSet:
        """The lost transactions, with those that the source has replaced by others since.

        Its set has these numbers again: they are the ones right before the first that it lacks.
        """
        give_up_at = trio.current_time() + min(patience, SEARCH_SECONDS_MAX)
        found = lost.copy()
        firsts = {(uuid, tag): first for uuid, tag, first, _ in reversed(list(lost.runs()))}
        for (uuid, tag), first in firsts.items():
            replaced: Witness | None = None
            with trio.move_on_at(give_up_at), contextlib.suppress(KingbusError):
                before = await find_stored(self._relay, uuid, tag, first - 1) if first > 1 else None
                if before and await self._is_another(config, facts, password, before):
                    replaced = before[0]
            if replaced is not None:
                begins = await self._first_other(config, facts, password, replaced, give_up_at)
                found.add(uuid, tag, begins, first - 1)
        return found

    def _is_origin(self, facts: SourceFacts, file: FileRow) -> bool:
        """Whether a file's content was received from this server."""
        state = self._relay.state
        return is_present(facts, state.source) and file.epoch == state.epoch

    def _can_tell(self, facts: SourceFacts, found: Stored) -> bool:
        stored, file = found
        sources = self._relay.state.source_uuids
        return can_tell(stored, facts, is_origin=self._is_origin(facts, file), source_uuids=sources)

    async def _is_another(
        self, config: SourceConfig, facts: SourceFacts, password: Secret, found: Stored
    ) -> bool:
        """Whether the source shows another transaction under the GTID of one that is stored."""
        if not self._can_tell(facts, found):
            return False
        stored, file = found
        theirs = await self._theirs(config, facts, stored, password)
        is_origin = self._is_origin(facts, file)
        return theirs is not None and is_another(stored, theirs, is_origin=is_origin)

    async def _theirs(
        self, config: SourceConfig, facts: SourceFacts, stored: Witness, password: Secret
    ) -> Witness | None:
        """The source's GTID event of a transaction, read on a separate connection.

        None if the source has none to show. Raises as `open` does if it could not be asked.
        """
        executed, server_id = self._relay.state.executed, self._identity.server_id_of(config)
        had, command, body = ask_for(stored, facts, executed, server_id=server_id)
        for _ in range(WITNESS_TRIES):
            connection, now = await self.open(config, facts.address, password)
            try:
                if now.server_uuid != facts.server_uuid:
                    raise SourceUnreachableError(f"{facts.address} became another server")
                if had is not None:
                    await connection.go_on_from(had)
                await connection.start_dump(command, body)
                theirs = await ask_source(connection, stored)
            finally:
                connection.close()
            if theirs is not None:
                return theirs
        return None

    async def check_back(
        self, differs: HistoryDiffers, config: SourceConfig, facts: SourceFacts, password: Secret
    ) -> None:
        """Raise HistoryDiffersError unless the source has everything back that it lost, unchanged.

        Compares the first and last lost transactions and the one before each gap, where the source
        would have written something else first.
        """
        for gtid in ends_of(lost_in(differs)):
            found = await find_stored(self._relay, *gtid)
            if found is None and not self._relay.state.executed.contains_gtid(*gtid):
                continue  # nothing came before it
            theirs = None
            if found is not None and has_in_files(found[0], facts):
                theirs = await self._theirs(config, facts, found[0], password)
            if found is None or theirs is None or is_another(found[0], theirs, is_origin=True):
                raise HistoryDiffersError(differs)

    # -- for an operator ----------------------------------------------------------------------

    async def check_source(self, config: SourceConfig, password: str) -> SourceFacts:
        """The facts of the first candidate that passes every check of a session.

        Changes nothing and takes at most 10 s. Raises SourceCheckError with the first candidate's
        own text if none passes.

        A stored source that has not answered by then is accepted with unknown facts, because the
        receiver waits longer. It may be slow to look up the client's name in DNS.
        """
        reason = unfit_config(config) or unfit_flavor(self._relay.state.flavor, config)
        if reason:
            raise SourceCheckError(reason)
        first: KingbusError | None = None
        with trio.move_on_after(CHECK_SECONDS_MAX):
            for address in config.addresses:
                try:
                    connection, facts = await self.open(config, address, Secret(password))
                    try:
                        facts = await self.settled(
                            config,
                            connection,
                            facts,
                            Secret(password),
                            patience=COMPARE_SECONDS_MAX,
                        )
                        connection.close()
                        differs = self._relay.state.differing.against(facts.server_uuid)
                        if differs is not None:
                            await self.check_back(differs, config, facts, Secret(password))
                        await self.compare(
                            config,
                            facts,
                            Secret(password),
                            await self.witnesses(config, facts),
                            patience=COMPARE_SECONDS_MAX,
                        )
                        return facts
                    finally:
                        connection.close()
                except (SourceUnreachableError, SourceRefusedError, SourceUnfitError) as error:
                    first = first or error
        stored = self._relay.state.source_config
        if first is None and stored is not None and stored.addresses == config.addresses:
            _log.warning("the source is not checked: it has not answered yet")
            return unanswered(config.addresses[0])
        raise _check_error(config, first)

    async def ask_facts(self, config: SourceConfig, password: str) -> SourceFacts:
        """The facts of the first candidate that answers; its GTID sets are not compared.

        Changes nothing and takes at most 10 s, or 15 s for a slow source. Raises SourceCheckError.
        """
        first: KingbusError | None = None
        seconds = seconds_to_wait(config, CHECK_SECONDS_MAX)
        with trio.move_on_after(seconds):
            for address in config.addresses:
                try:
                    connection, facts = await self.open(config, address, Secret(password))
                except (SourceUnreachableError, SourceRefusedError, SourceUnfitError) as error:
                    first = first or error
                else:
                    connection.close()
                    return facts
        if first is None:
            raise SourceCheckError(
                f"{config.addresses[0]}: no answer within {seconds:.0f} s",
                hint=slow_login_hint(seconds),
            )
        raise _check_error(config, first)

    async def ask_binlog_size(self, config: SourceConfig, password: str) -> int:
        """The source's max_binlog_size; 0 if it does not answer within 3 s."""
        with trio.move_on_after(SIZE_SECONDS_MAX), contextlib.suppress(KingbusError):
            return (await self.check_source(config, password)).max_binlog_size
        return 0


def _check_error(config: SourceConfig, first: KingbusError | None) -> SourceCheckError:
    """No candidate can be pulled from: the first one's reason, or that none answered."""
    if first is None:
        return SourceCheckError(
            f"{config.addresses[0]}: no answer within {CHECK_SECONDS_MAX:.0f} s",
            hint=(
                "If its logins take long, store it first; then the receiver waits for it: "
                "kingbus source set, then kingbus source start."
            ),
        )
    error = SourceCheckError(str(first), hint=first.hint)
    error.is_behind = isinstance(first, SourceBehindError)
    error.__cause__ = first
    return error
