"""Where the header fields of an event lie in its packet, and which events are parsed singly."""

from typing import Final

import numpy as np

from kingbus.binlog.event_types import HEARTBEAT_TYPES, EventType
from kingbus.binlog.receive_buffer import PACKET_HEADER

U32: Final = 0xFFFF_FFFF  # Positions in event headers have 32 bits, and wrap at 4 GiB.
# In a packet, the event starts after the packet header and the OK byte.
EVENT_AT: Final = PACKET_HEADER + 1
TYPE_AT: Final = EVENT_AT + 4
SIZE_AT: Final = EVENT_AT + 9
LOG_POS_AT: Final = EVENT_AT + 13
FLAGS_AT: Final = EVENT_AT + 17

ONE_BY_ONE: Final = np.zeros(256, dtype=np.bool_)
"""For each event type, whether it concerns the file or the stream, and is therefore parsed
singly.
"""
ONE_BY_ONE[
    [
        EventType.FORMAT_DESCRIPTION,
        EventType.PREVIOUS_GTIDS,
        EventType.GTID_LIST,
        EventType.START_ENCRYPTION,
        *sorted(HEARTBEAT_TYPES),
    ]
] = True
