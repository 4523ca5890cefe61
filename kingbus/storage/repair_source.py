"""A peer's entries, in the forms in which a damaged segment may have stored them."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from kingbus.raft.types import Entry, EntryType
from kingbus.storage.at_rest import AtRest, Keyring, Packer
from kingbus.storage.block import HeadBytes, pack_block
from kingbus.storage.record import LogStart
from kingbus.storage.segment import Segment

Fetch = Callable[[int, int], Sequence[Entry]]
"""Returns entries lo to hi-1 of a peer, or the first of them. Raises KingbusErrors."""

USUAL_LEVELS = (0, 1, 3, 9)
"""A segment does not record its level of compression, so these are tried as well."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RepairSource:
    """Fetches a peer's entries and encodes them again, to rebuild damaged records.

    `level` is the zstd level, if it is known. No peer has the entries up to `start`.
    """

    fetch: Fetch
    keys: Keyring
    head_bytes: HeadBytes
    level: int = 0
    start: LogStart = field(default_factory=LogStart)

    def bodies(
        self, segment: Segment, entries: Sequence[Entry], nonce: bytes
    ) -> Iterator[tuple[bytes, int]]:
        """Bodies and flags of a record with these entries, one for each level of compression.

        They share the nonce, so at most one may be written. Raises SealedLogError.
        """
        header, one, cipher = segment.header, entries[0], None
        if header.key_id:
            self.keys.require(header.key_id, segment.path)
            cipher = self.keys.cipher(header.key_id, header.segment_id)
        key = next((key for key in self.keys if key.key_id == header.key_id), None)
        for level in dict.fromkeys((self.level, *USUAL_LEVELS)) if header.transforms else (0,):
            if header.packed:
                yield pack_block(entries, self.head_bytes, level=level, cipher=cipher, nonce=nonce)[
                    1:
                ]
                continue
            packer = Packer(AtRest(level=level, key=key), self.keys, lambda _: nonce)
            is_command = one.type is EntryType.NORMAL and one.data
            if is_command and (packed := packer.pack(one.data, None)):
                body, _ = packer.finish(
                    packed, header.segment_id, index=one.index, term=one.term, entry_type=one.type
                )
                yield body, packed.flags
            else:
                yield one.data, 0
