"""Where the header fields of an event lie in its packet, and which events are parsed singly."""

from typing import Final

import numpy as np

from kingbus.binlog.event_types import HEARTBEAT_TYPES, EventType
from kingbus.binlog.receive_buffer import PACKET_HEADER_BYTES

POSITION_MASK_32: Final = 0xFFFF_FFFF  # Positions in event headers have 32 bits, and wrap at 4 GiB.
# In a packet, the event starts after the packet header and the OK byte.
PACKET_EVENT_OFFSET: Final = PACKET_HEADER_BYTES + 1
PACKET_TYPE_OFFSET: Final = PACKET_EVENT_OFFSET + 4
PACKET_EVENT_SIZE_OFFSET: Final = PACKET_EVENT_OFFSET + 9
PACKET_LOG_POS_OFFSET: Final = PACKET_EVENT_OFFSET + 13
PACKET_FLAGS_OFFSET: Final = PACKET_EVENT_OFFSET + 17

IS_PARSED_INDIVIDUALLY: Final = np.zeros(256, dtype=np.bool_)
"""For each event type, whether it concerns the file or the stream, and is therefore parsed
singly.
"""
IS_PARSED_INDIVIDUALLY[
    [
        EventType.FORMAT_DESCRIPTION,
        EventType.PREVIOUS_GTIDS,
        EventType.GTID_LIST,
        EventType.START_ENCRYPTION,
        *sorted(HEARTBEAT_TYPES),
    ]
] = True
