"""Runs a table filter over packets, and reads for it the bytes of large events and compressed transactions."""

from collections.abc import Callable
from functools import partial

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.relay.filtering.steps import FilterOutputItem, FilterStep, FilterYieldPoint, ReadRequest, UnpackRequest
from kingbus.relay.filtering.stream import TableFilteredBinlogStream
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import ReadableBinlog


class FilterSteps:
    """The output of `stream` for some packets of `batch`, which belongs to the file with the ordinal `file`."""

    def __init__(
        self,
        log: ReadableBinlog,
        file: int,
        stream: TableFilteredBinlogStream,
        batch: DecodedEventBatch,
        packets: range,
    ) -> None:
        self._log = log
        self._file = file
        steps = stream.filter_packets(batch, batch.packets, batch.packet_offsets, packets)
        self._advance: Callable[[], FilterStep | None] = partial(next, steps, None)
        self._is_long = False

    async def next(self) -> FilterOutputItem | None:
        """Return the filter's next item, or None after the last. Raises the errors of `filter_packets`."""
        step = await self._log.in_thread(self._advance) if self._is_long else self._advance()
        while isinstance(step, (ReadRequest, UnpackRequest)):
            if isinstance(step, UnpackRequest):
                step.events = self._log.large_events.unpack(self._file, step.position, step.transaction)
                step = self._advance()
            elif step.is_statement:
                async with self._log.large_events.budgets.whole_statements:
                    await _read_requested_bytes(step)
                    step = await self._log.in_thread(self._advance)
            else:
                await _read_requested_bytes(step)
                step = self._advance()
        self._is_long = step is FilterYieldPoint.LONG
        return step


async def _read_requested_bytes(request: ReadRequest) -> None:
    try:
        request.answer = await request.excerpt.read_all()
    except MalformedEventError as error:
        request.answer = error
