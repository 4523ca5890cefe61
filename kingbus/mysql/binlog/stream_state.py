"""Holds the state that the parsers of a source's binlog stream share: the received bytes, the current file and
position, and the open transaction.

The fields are plain attributes, because a method call per access would slow down the parsing.

MySQL splits an event of 16 MiB or more over several packets. The packets are never joined in memory. Only the number of
received bytes and the running CRC32 are kept.
"""

from dataclasses import dataclass

from kingbus.base.crc import crc32
from kingbus.mysql.binlog.boundary import TransactionBoundaries
from kingbus.mysql.binlog.checksum import CRC_BYTES, has_valid_crc
from kingbus.mysql.binlog.errors import ChecksumMismatchError, RangeReceivedError
from kingbus.mysql.binlog.event_reader import EventReader
from kingbus.mysql.binlog.event_types import event_type_name
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION, EventHeader
from kingbus.mysql.binlog.receive_buffer import ReceiveBuffer
from kingbus.mysql.binlog.resume import ResentEventChecker, ResumePoint
from kingbus.mysql.binlog.transactions import MariadbDomainGtidTracker, TransactionTracker


@dataclass(slots=True, kw_only=True)
class MultiPacketEventProgress:
    """The progress of receiving an event that spans several packets.

    `crc` is the CRC32 computed so far, and `checksum` is the value found at the event's end.
    """

    header: EventHeader
    start: int
    split: TransactionBoundaries | None = None
    """Whether this multi-packet binlog event starts or ends a transaction. None if the relay has already stored the
    event, and only verifies the copy that the source sent again.
    """
    received: int = 0
    crc: int = 0
    checksum: int = 0

    def take(self, part: memoryview, *, crc_bytes: int) -> None:
        """Add the next part of the event to the byte count and the CRC."""
        checksum_at = self.header.size - crc_bytes
        body = max(0, min(len(part), checksum_at - self.received))
        self.crc = crc32(part[:body], self.crc)
        for place, value in enumerate(part[body : body + CRC_BYTES], self.received + body):
            # Collect the checksum byte by byte, because its four bytes can be split over two packets.
            self.checksum |= value << (8 * (place - checksum_at)) if place < self.header.size else 0
        self.received += len(part)

    @property
    def has_valid_checksum(self) -> bool:
        """Whether the checksum of the complete event is right."""
        return self.crc == self.checksum


class SharedStreamParserState:
    """The state that all parsers of one replication stream from the source share: the receive buffer, the current
    binlog file and position, and the unfinished transaction.
    """

    def __init__(
        self,
        resume: ResumePoint,
        buffer: ReceiveBuffer,
        *,
        first_rotate_has_crc: bool,
        packet_length_max: int,
        is_numbered: bool,
    ) -> None:
        self.resume = resume
        self.buffer = buffer
        self.packet_length_max = packet_length_max
        self.is_numbered = is_numbered
        self.reader = EventReader(buffer, crc_bytes=CRC_BYTES if first_rotate_has_crc else 0)
        self.held = ResentEventChecker(resume)
        self.domains = MariadbDomainGtidTracker(resume)
        self.transactions = TransactionTracker(
            resume.executed, self.domains, gtid_mode=resume.gtid_mode, may_repeat=resume.may_repeat_gtids
        )

        self.sequence = 1
        """The MySQL sequence number that the source's next packet must have. It starts at 1, because the relay's
        COM_BINLOG_DUMP request had number 0.
        """
        self.file = ""
        self.is_mariadb = False
        self.is_held_file = False
        """Whether the source is sending the binlog file that was the relay's newest file when this connection began,
        and that the relay has therefore partly stored.
        """
        self.expects_description = False
        self.expects_previous_gtids = False
        self.cursor = 0
        """The position in the source's current binlog file at which the next event is expected to start."""
        self.held_end = FIRST_EVENT_POSITION
        """The position up to which the relay had already stored the current binlog file before this connection. If the
        source sends earlier events again, they are verified and discarded.
        """
        self.batched_end = 0
        """The position in the current binlog file up to which events have been prepared for the Raft log. It starts at
        the end of the part that the relay had already stored.
        """
        self.large: MultiPacketEventProgress | None = None
        """The binlog event of 16 MiB or more whose packets are still arriving; None if there is no such event."""
        self.open_transaction_bytes = 0
        self.incident = ""
        """The binlog location, as `FILE:POSITION`, at which the last INCIDENT event from the source ends; "" if there
        was no such event.
        """

    def describe_position(self) -> str:
        """Describe the stream's current file and position, for error messages."""
        return f"in {self.file or 'the first event'} at position {self.cursor}"

    def end_if_range_is_received(self) -> None:
        """Raise RangeReceivedError once the stream has reached `resume.until`."""
        if self.resume.until and self.cursor >= self.resume.until and not self.expects_description:
            self.expects_previous_gtids = False
            raise RangeReceivedError(f"{self.file} was received up to position {self.cursor}")

    def verify_event_crc(self, event: memoryview, type_: int) -> None:
        """Raise ChecksumMismatchError if events have checksums and the event's checksum is wrong."""
        if self.reader.crc_bytes and not has_valid_crc(event):
            raise ChecksumMismatchError(
                f"the checksum of a {event_type_name(type_)} event is wrong, {self.describe_position()}"
            )

    def stored_crc_of_event(self, stop: int) -> int:
        """Return the checksum of the event that ends at the buffer offset `stop`."""
        return int.from_bytes(self.buffer.view[stop - CRC_BYTES : stop], "little")
