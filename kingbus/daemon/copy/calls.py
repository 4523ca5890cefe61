"""The peer methods of a copy. All may be repeated.

| method | request, in JSON | reply |
|---|---|---|
| STANDING | nothing | a `Standing`, in JSON |
| OFFER | `token`, which names the offer from then on | the encoded `Offer` |
| READ | `token`, `name`, `offset`, `length` | QUIET or BUSY, then at most `length` bytes |
| END | `token`; `damaged`, the index of an entry that failed its check | nothing |
"""

from typing import Final

STANDING: Final = "copy-standing"
OFFER: Final = "copy-offer"
READ: Final = "copy-read"
END: Final = "copy-end"

QUIET, BUSY = b"\0", b"\1"
"""The first byte of a READ reply. BUSY means that semi-sync commits are arriving at the donor, so
the recipient has to pause between reads.
"""

UNKNOWN_STATUS: Final = 404
"""The status from a member that is too old to know these methods."""
UNFIT_STATUS: Final = 409
STALE_STATUS: Final = 410
"""The reply status when the donor has released the files that it offered for copying. The recipient
may ask for a new offer.
"""

CHUNK_BYTES: Final = (1 << 20) - 4096
"""The largest read that a donor answers: as many whole pages as fit into a reply."""
BUSY_CHUNK_BYTES: Final = 256 << 10
"""The largest read that a busy donor answers. It blocks the event loop for less than a commit
takes.

A recipient always asks for this size, so that the reads in flight leave no gaps between them.
"""
