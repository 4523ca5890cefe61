"""What the table filter yields to its caller: output, and requests for work that pure code cannot do."""

from dataclasses import dataclass
from enum import Enum

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.excerpts import ByteSource, Excerpt
from kingbus.mysql.binlog.header import BytesLike
from kingbus.mysql.binlog.payload import CompressedTransaction
from kingbus.relay.filtering.packet_buffer import FilteredPackets, LargeEventPart, LengthenedTransactionMarker
from kingbus.relay.filtering.statements import StatementFilter


class FilterYieldPoint(Enum):
    """A marker that the table filter's generator yields between packets, to ask its async caller to let other tasks
    run. The value says whether the filter's next step may be slow.
    """

    SHORT = "the next step is short"
    LONG = "the next step may take long"


@dataclass(frozen=True, slots=True)
class XaTransactionLookupRequest:
    """The table filter's request to find out whether the earlier XA transaction `xid` was sent as an ordinary empty
    transaction. If so, its XA COMMIT must be replaced too.

    The caller searches the binlog before `position`, and stores the answer in
    `TableFilteredBinlogStream.emptied_xa_transactions`.
    """

    xid: bytes
    position: int


@dataclass(frozen=True, slots=True)
class ViewAndTriggerLookupRequest:
    """The table filter's request to find the views and triggers that were created in the binlog before `position`. The
    caller stores them in `mysql.statements.side_effects`.
    """

    statement_filter: StatementFilter
    position: int


@dataclass(slots=True)
class ReadRequest:
    """The table filter's request for the bytes of `excerpt`, as far as its source has them. The caller sets `answer`.

    With `is_statement`, they are a large statement, which the filter examines and drops in its next step.
    """

    excerpt: Excerpt
    is_statement: bool = False
    answer: BytesLike | MalformedEventError = b""

    def take_answer(self) -> BytesLike:
        """Return the bytes or raise the error, and forget them."""
        answer, self.answer = self.answer, b""
        if isinstance(answer, MalformedEventError):
            raise answer
        return answer


@dataclass(slots=True)
class UnpackRequest:
    """The table filter's request for the events inside the large `transaction` at `position`. The caller sets
    `events`.
    """

    position: int
    transaction: CompressedTransaction
    events: ByteSource | None = None


FilterOutputItem = (
    FilteredPackets
    | LargeEventPart
    | LengthenedTransactionMarker
    | FilterYieldPoint
    | XaTransactionLookupRequest
    | ViewAndTriggerLookupRequest
)
FilterStep = FilterOutputItem | ReadRequest | UnpackRequest
