"""Defines the offsets of a binlog event's header fields within a MySQL packet, and the event types that must be parsed
one at a time instead of in bulk with numpy.
"""

from typing import Final

import numpy as np

from kingbus.mysql.binlog.event_types import HEARTBEAT_TYPES, EventType
from kingbus.mysql.binlog.receive_buffer import PACKET_HEADER_BYTES

POSITION_MASK_32: Final = 0xFFFF_FFFF  # Positions in event headers have 32 bits, and wrap at 4 GiB.
# In a packet, the event starts after the packet header and the OK byte.
PACKET_EVENT_OFFSET: Final = PACKET_HEADER_BYTES + 1
PACKET_EVENT_TYPE_OFFSET: Final = PACKET_EVENT_OFFSET + 4
PACKET_EVENT_SIZE_OFFSET: Final = PACKET_EVENT_OFFSET + 9
PACKET_LOG_POS_OFFSET: Final = PACKET_EVENT_OFFSET + 13
PACKET_FLAGS_OFFSET: Final = PACKET_EVENT_OFFSET + 17

PARSED_INDIVIDUALLY_BY_EVENT_TYPE: Final = np.zeros(256, dtype=np.bool_)
"""A lookup table by event type: True for the events that describe a binlog file or the connection, such as
FORMAT_DESCRIPTION and heartbeats. These events are parsed one at a time instead of in bulk with numpy.
"""
PARSED_INDIVIDUALLY_BY_EVENT_TYPE[
    [
        EventType.FORMAT_DESCRIPTION,
        EventType.PREVIOUS_GTIDS,
        EventType.GTID_LIST,
        EventType.START_ENCRYPTION,
        *sorted(HEARTBEAT_TYPES),
    ]
] = True
