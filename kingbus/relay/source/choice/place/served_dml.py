"""Looks in the relay's own log for DML that may depend on a new server's addition.

That server's log shows all DDL. But it may have as rows what the old source logged, and readers got, as a statement.
"""

from functools import partial

import numpy as np
import trio

from kingbus.mysql.statements.dependence import name_dependent_statement
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.walk import BinlogFileBatchIterator
from kingbus.relay.source.choice.transactions import TransactionSplitter


class ServedDmlReader:
    """Reads the relay's log from the first transaction of a second on. A read goes on where the last one ended."""

    def __init__(self, relay: ChannelBinlogReader) -> None:
        self._relay = relay
        self._since: int | None = None
        self._next = 0, 0
        """A file's ordinal, and a position."""
        self._has_begun = False
        self._found = ""

    async def find(self, since: int) -> str:
        """Name the first such statement, or return "". Raises PurgedWhileReadingError."""
        files, visible = list(self._relay.state.files), self._relay.state.visible
        if since != self._since:
            first = max((each.ordinal for each in files if each.start.created < since), default=0)
            self._since, self._next, self._has_begun, self._found = since, (first, 0), False, ""
        for file in files:
            if self._found or file.ordinal < self._next[0]:
                continue
            start = self._next[1] if file.ordinal == self._next[0] else 0
            end = visible.position if file is files[-1] else file.end_position
            walk = await BinlogFileBatchIterator.starting_at_position(self._relay, file, start, end=end)
            splitter = TransactionSplitter(file.start, partial(name_dependent_statement, skips_ddl=True))
            while not self._found and (row := await walk.next_batch_metadata()) is not None:
                for part in splitter.add(await walk.read_batch(row), row.batch_row.packets):
                    is_new = part.starts >= start
                    is_later = np.logical_or.accumulate(is_new & ((part.read_seconds() >= since) | self._has_begun))
                    self._found = self._found or next((text for _, text in part.iter_dependent(is_later)), "")
                    self._has_begun |= bool(is_later[-1])
                    self._next = file.ordinal, max(start, int(part.ends[-1]))
                await trio.lowlevel.checkpoint()
        return self._found
