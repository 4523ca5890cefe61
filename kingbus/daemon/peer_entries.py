"""Committed entries for a member that repairs its log: asking for them, and answering."""

import struct
from contextlib import suppress
from typing import Final

from kingbus.crc import crc32
from kingbus.daemon.cluster_view import ClusterView
from kingbus.errors import KingbusError
from kingbus.raft.types import Entry, EntryType
from kingbus.storage.log import LogStore
from kingbus.threads import Threads
from kingbus.transport.call import BODY_BYTES_MAX
from kingbus.transport.errors import CallRefusedError
from kingbus.transport.transport import Transport

CALL_METHOD: Final = "entries"
CALL_SECONDS_MAX: Final = 5.0
ENTRIES_MAX: Final = 1024
"""The most entries in a reply, whose heads then fill at most half of it.

Only a single large entry takes several replies.
"""
REPLIES_MAX: Final = 65

_REQUEST = struct.Struct("<QQQ")  # first index, stop index, offset in the answer
_HEAD = struct.Struct("<QQBII")  # term, index, type, length, checksum


class PeerEntries:
    """Fetches entries from peers, and answers their requests for entries."""

    def __init__(self, store: LogStore, transport: Transport, view: ClusterView) -> None:
        self._store = store
        self._transport = transport
        self._view = view
        self._runner = Threads(1)
        self._last_helper = 0
        transport.register(CALL_METHOD, self._handle_call)

    async def fetch(self, lo: int, hi: int) -> list[Entry]:
        """Entries lo to hi-1 or the first of them, from any member; empty if none has entry lo."""
        # Not the applied members: the damage may be what keeps the present ones from being applied.
        members, up = self._transport.peer_names(), self._view.connected_members()
        for member in sorted(members, key=lambda each: (each not in up, each != self._last_helper)):
            with suppress(KingbusError, ValueError, struct.error):
                if entries := _decode(await self._ask(member, lo, hi)):
                    self._last_helper = member
                    return entries
        return []

    async def _ask(self, member: int, lo: int, hi: int) -> bytes:
        answer = bytearray()
        for _ in range(REPLIES_MAX):
            request = _REQUEST.pack(lo, hi, len(answer))
            reply = await self._transport.call(
                member, CALL_METHOD, request, CALL_SECONDS_MAX, repeatable=True
            )
            if reply.status != 200:
                break
            answer += reply.body
            if len(reply.body) < BODY_BYTES_MAX:
                return bytes(answer)
        return b""

    async def _handle_call(self, _caller: int, body: bytes) -> bytes:
        if len(body) != _REQUEST.size:
            raise CallRefusedError(400, "the request is malformed")
        lo, hi, offset = _REQUEST.unpack(body)
        committed = max(self._view.applied(), self._store.initial_state()[0].commit)
        try:
            answer = await self._runner(self._read, lo, min(hi, lo + ENTRIES_MAX, committed + 1))
        except KingbusError as error:
            raise CallRefusedError(410, str(error)) from error
        return answer[offset : offset + BODY_BYTES_MAX]

    def _read(self, lo: int, hi: int) -> bytes:
        entries = self._store.read_to_damage(lo, hi, BODY_BYTES_MAX // 2)
        return b"".join(
            _HEAD.pack(each.term, each.index, each.type, len(each.data), crc32(each.data))
            + each.data
            for each in entries
        )


def _decode(answer: bytes) -> list[Entry]:
    entries, at = [], 0
    while at < len(answer):
        term, index, entry_type, length, checksum = _HEAD.unpack_from(answer, at)
        at += _HEAD.size + length
        data = answer[at - length : at]
        if crc32(data) != checksum:
            raise ValueError(f"entry {index} does not verify")
        entries.append(Entry(term, index, EntryType(entry_type), data, checksum))
    return entries
