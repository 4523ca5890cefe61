"""Holds the state that the parsers of a source's binlog stream share: the received bytes, the current file and
position, and the open transaction.

The fields are plain attributes, because a method call per access would slow down the parsing.
"""

from kingbus.mysql.binlog.checksum import CRC_BYTES, has_valid_crc
from kingbus.mysql.binlog.errors import ChecksumMismatchError, RangeReceivedError
from kingbus.mysql.binlog.event_reader import EventReader
from kingbus.mysql.binlog.event_types import event_type_name
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.binlog.large_event import MultiPacketEventProgress
from kingbus.mysql.binlog.mariadb_domains import MariadbDomainGtidTracker
from kingbus.mysql.binlog.receive_buffer import ReceiveBuffer
from kingbus.mysql.binlog.resume import ResentEventChecker, ResumePoint
from kingbus.mysql.binlog.transactions import TransactionTracker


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
