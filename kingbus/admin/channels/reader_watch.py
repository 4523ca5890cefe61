"""Gathers what `reader_needs` judges: a channel's connectors, its source's settings, and its newest events.

Every node watches its own copy of the log, so that a new leader knows at once what the former one knew. The source is
not asked.
"""

import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import Final

from kingbus.admin.channels.reader_needs import (
    KnownConnector,
    SourceLogging,
    judge_source,
    list_configured_forms,
    list_known_connectors,
    warn_of_falling_names,
)
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import User
from kingbus.base.problems import Problem
from kingbus.mysql.servers.group import GROUP_MEMBERS_VARIABLE_NAME
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.event_forms import EventForm
from kingbus.relay.state.hosting import judge_source_hosting
from kingbus.relay.state.retention import OldestBinlogNeededByReplica

LOOK_SECONDS: Final = 2.0
_ENTRIES_PER_LOOK_MAX: Final = 32
_BYTES_PER_LOOK_MAX: Final = 1 << 20
"""A look reads only the newest entries. The task that summarizes the log examines all, but waits until it has many."""
_LOOKS_BEFORE_CONNECTOR_IS_KNOWN: Final = 3
"""The nodes take some seconds to tell each other of a connector, which may have read events meanwhile."""


class ReaderWatch:
    """Knows whether one channel's source logs what its readers need. Call `look` every few seconds."""

    def __init__(
        self,
        relay: ChannelBinlogReader,
        *,
        channel_name: Callable[[], str],
        users: Callable[[], Collection[User]],
        readers: Callable[[], Iterable[OldestBinlogNeededByReplica]],
        guard_filters: Callable[[str], Mapping[str, str] | None],
    ) -> None:
        self._relay = relay
        self._channel_name = channel_name
        self._users = users
        self._readers = readers
        self._guard_filters = guard_filters
        self._earlier_ends: deque[int] = deque(maxlen=_LOOKS_BEFORE_CONNECTOR_IS_KNOWN)
        self._read_index = 0
        self._configured: set[EventForm] = set()
        self._source_uuid = ""

    def _list_connectors(self) -> list[KnownConnector]:
        return list_known_connectors(self._readers(), self._users(), self._relay.state.channel)

    def problems(self) -> list[Problem]:
        state = self._relay.state
        if (source := state.source) is None or not state.files:
            return []
        address, newest = source.source_address, state.files[-1]
        logging = SourceLogging(
            address=address,
            version=source.source_version,
            variables={**source.variables, **(self._guard_filters(address) or {})},
            has_checksums=bool(newest.start.checksum_algorithm) or newest.epoch != state.epoch,
            recent_forms=self._relay.event_forms.list_recent(time.monotonic()),
            is_managed=judge_source_hosting(state).is_managed,
            is_in_group=bool(source.variables.get(GROUP_MEMBERS_VARIABLE_NAME)),
        )
        return list(judge_source(logging, self._list_connectors(), self._channel_name()))

    def warn_of_falling_names(self) -> str:
        """Return what to do for connectors before a change of primary, or "". Without GTIDs all names rise."""
        state = self._relay.state
        if state.source_config is None or state.source_config.mode == FILE_POSITION_MODE or state.place.epoch:
            return ""
        return warn_of_falling_names(self._list_connectors(), self._channel_name())

    async def look(self) -> None:
        """Examine the newest events if the channel has a connector, and drop the sightings that no longer count."""
        state, sightings = self._relay.state, self._relay.event_forms
        end, source = state.visible.index, state.source
        self._earlier_ends.append(end)
        configured = list_configured_forms(source.variables) if source else set()
        uuid = source.source_uuid if source else ""
        # Events from before a variable was mended, or from a former source, say nothing about what is logged now.
        for form in self._configured - configured if uuid == self._source_uuid else EventForm:
            sightings.disregard(form, up_to=end)
        self._configured, self._source_uuid = configured, uuid
        sightings.is_wanted = bool(self._list_connectors())
        if not sightings.is_wanted:
            self._read_index = self._earlier_ends[0]
            for form in EventForm:
                sightings.disregard(form, up_to=self._read_index)
        elif end > self._read_index:
            after, self._read_index = max(self._read_index, end - _ENTRIES_PER_LOOK_MAX), end
            with suppress(KingbusError), self._relay.guard_long_read():  # Readers report a log that cannot be read.
                await self._examine_entries(after)

    async def _examine_entries(self, after: int) -> None:
        relay, size = self._relay, 0
        for row in reversed(await relay.read_rows(after, _ENTRIES_PER_LOOK_MAX)):
            if size < _BYTES_PER_LOOK_MAX and (file := relay.state.file(row.batch_row.file)) is not None:
                size += row.batch_row.bytes
                batch, has_checksums = await relay.read_batch(row), bool(file.start.checksum_algorithm)
                relay.event_forms.note(batch, row.batch_row.packets, row.index, has_checksums=has_checksums)
