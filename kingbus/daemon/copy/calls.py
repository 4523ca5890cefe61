"""Defines the RPC methods with which a lagging member downloads the data files of another member, the donor. All
methods are safe to repeat.
| method | request, in JSON | reply |
|---|---|---|
| `copy-standing` | nothing | a `DonorStatus`, in JSON |
| `copy-offer` | `token`, which identifies this download | the encoded `CopyManifest` (file list) |
| `copy-read` | `token`, `name`, `offset`, `length` | QUIET or BUSY, then at most `length` bytes |
| `copy-end` | `token`; `damaged`, the index of a corrupt Raft entry | nothing |
"""

from dataclasses import dataclass
from typing import Final

DONOR_STATUS_RPC_METHOD: Final = "copy-standing"
OFFER_FILES_RPC_METHOD: Final = "copy-offer"
READ_FILE_RPC_METHOD: Final = "copy-read"
RELEASE_FILES_RPC_METHOD: Final = "copy-end"

QUIET, BUSY = b"\0", b"\1"
"""The first byte of each reply when a lagging member reads a peer's data files. BUSY means that the peer is handling
semi-sync commits, so the reader has to pause between reads.
"""

UNUSABLE_DONOR_STATUS: Final = 409
EXPIRED_OFFER_STATUS: Final = 410
"""The reply status when a member no longer holds the set of data files that a peer was downloading.
The peer may request a new set and continue.
"""

FILE_COPY_READ_BYTES_MAX: Final = (1 << 20) - 4096
"""The most bytes that a member returns for one read when a peer copies its data files: as many whole 4 KiB pages as fit
into one RPC reply.
"""
FILE_COPY_BUSY_READ_BYTES_MAX: Final = 256 << 10
"""The most bytes that a member returns for one read of its data files while it handles semi-sync commits. A read of
this size blocks the event loop for less time than a commit takes.

The downloading peer always requests this size, so that parallel reads are never cut short and leave no gaps.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class DonorStatus:
    """A peer's report of its Raft log range and its load. A lagging member compares these reports to choose the peer
    (the donor) whose data files it copies.

    `refusal` says why the peer does not offer its files, and is empty if the peer does.
    """

    first: int = 0
    applied: int = 0
    leads: bool = False
    recipients: int = 0
    refusal: str = ""
