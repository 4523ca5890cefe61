"""Exchanges committed entries between members, so that a member can repair its damaged log."""

import struct
from contextlib import suppress
from typing import Final

from kingbus.base.crc import crc32
from kingbus.base.errors import KingbusError
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.daemon.cluster_view import ClusterView
from kingbus.raft.types import Entry, EntryType
from kingbus.transport.call import BODY_BYTES_MAX
from kingbus.transport.errors import CallRefusedError
from kingbus.transport.transport import Transport

FETCH_ENTRIES_RPC_METHOD: Final = "entries"
FETCH_ENTRIES_RPC_SECONDS_MAX: Final = 5.0
ENTRIES_PER_REPLY_MAX: Final = 1024
"""The maximum number of Raft entries sent in one reply to a member that repairs its log. The entries' headers then fill
at most half of the reply, so only a single large entry needs several replies.
"""
REPLIES_PER_FETCH_MAX: Final = 65

# A peer's request for Raft entries has three fields: the first index, the index after the last, and the byte offset at
# which to resume a long answer.
_REQUEST_STRUCT = struct.Struct("<QQQ")
# In a reply to a peer, each Raft entry is preceded by this header: term, index, entry type, data length and CRC32.
_ENTRY_HEADER_STRUCT = struct.Struct("<QQBII")


class PeerRaftEntryExchange:
    """Exchanges committed Raft log entries with peers, so that a member can repair its damaged log."""

    def __init__(self, store: RaftLogStore, transport: Transport, view: ClusterView) -> None:
        self._store = store
        self._transport = transport
        self._view = view
        self._runner = BlockingCallRunner(1)
        self._last_helper = 0
        transport.register(FETCH_ENTRIES_RPC_METHOD, self._handle_entries_request)

    async def fetch_entries_from_peers(self, lo: int, hi: int) -> list[Entry]:
        """Fetch the entries `lo` to `hi - 1`, or a prefix of them, from any member that has them.

        Returns an empty list if no member has the entry `lo`.
        """
        # Take the list of peers from the transport layer, because the damaged log may keep this member from applying
        # recent membership changes.
        members, up = self._transport.peer_names(), self._view.connected_member_ids()
        for member in sorted(members, key=lambda each: (each not in up, each != self._last_helper)):
            with suppress(KingbusError, ValueError, struct.error):
                if entries := _decode_raft_entries(await self._request_entries_from_peer(member, lo, hi)):
                    self._last_helper = member
                    return entries
        return []

    async def _request_entries_from_peer(self, member: int, lo: int, hi: int) -> bytes:
        answer = bytearray()
        for _ in range(REPLIES_PER_FETCH_MAX):
            request = _REQUEST_STRUCT.pack(lo, hi, len(answer))
            reply = await self._transport.call(
                member, FETCH_ENTRIES_RPC_METHOD, request, FETCH_ENTRIES_RPC_SECONDS_MAX, repeatable=True
            )
            if reply.status != 200:
                break
            answer += reply.body
            if len(reply.body) < BODY_BYTES_MAX:
                return bytes(answer)
        return b""

    async def _handle_entries_request(self, _caller: int, body: bytes) -> bytes:
        if len(body) != _REQUEST_STRUCT.size:
            raise CallRefusedError(400, "the request for Raft log entries is malformed")
        lo, hi, offset = _REQUEST_STRUCT.unpack(body)
        committed = max(self._view.applied(), self._store.initial_state()[0].commit)
        try:
            answer = await self._runner(
                self._read_and_encode_entries, lo, min(hi, lo + ENTRIES_PER_REPLY_MAX, committed + 1)
            )
        except KingbusError as error:
            raise CallRefusedError(410, str(error)) from error
        return answer[offset : offset + BODY_BYTES_MAX]

    def _read_and_encode_entries(self, lo: int, hi: int) -> bytes:
        entries = self._store.read_entries_until_damage(lo, hi, BODY_BYTES_MAX // 2)
        return b"".join(
            _ENTRY_HEADER_STRUCT.pack(each.term, each.index, each.type, len(each.data), crc32(each.data)) + each.data
            for each in entries
        )


def _decode_raft_entries(answer: bytes) -> list[Entry]:
    entries, at = [], 0
    while at < len(answer):
        term, index, entry_type, length, checksum = _ENTRY_HEADER_STRUCT.unpack_from(answer, at)
        at += _ENTRY_HEADER_STRUCT.size + length
        data = answer[at - length : at]
        if crc32(data) != checksum:
            raise ValueError(f"Raft entry {index} from a peer has a wrong checksum")
        entries.append(Entry(term, index, EntryType(entry_type), data, checksum))
    return entries
