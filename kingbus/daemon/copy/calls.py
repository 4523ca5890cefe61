"""The peer methods of a copy. All may be repeated.

| method | request, in JSON | reply |
|---|---|---|
| STANDING | nothing | a `DonorStatus`, in JSON |
| OFFER | `token`, which names the offer from then on | the encoded `Offer` |
| READ | `token`, `name`, `offset`, `length` | QUIET or BUSY, then at most `length` bytes |
| END | `token`; `damaged`, the index of an entry that failed its check | nothing |
"""

from typing import Final

DONOR_STATUS_METHOD: Final = "copy-standing"
OFFER_FILES_METHOD: Final = "copy-offer"
READ_FILE_METHOD: Final = "copy-read"
END_OFFER_METHOD: Final = "copy-end"

QUIET, BUSY = b"\0", b"\1"
"""The first byte of a READ reply. BUSY means that semi-sync commits are arriving at the donor, so
the recipient has to pause between reads.
"""

UNKNOWN_METHOD_STATUS: Final = 404
"""The status from a member that is too old to know these methods."""
UNUSABLE_DONOR_STATUS: Final = 409
EXPIRED_OFFER_STATUS: Final = 410
"""The reply status when the donor has released the files that it offered for copying. The recipient
may ask for a new offer.
"""

READ_BYTES_MAX: Final = (1 << 20) - 4096
"""The largest read that a donor answers: as many whole pages as fit into a reply."""
BUSY_READ_BYTES_MAX: Final = 256 << 10
"""The largest read that a busy donor answers. It blocks the event loop for less than a commit
takes.

A recipient always asks for this size, so that the reads in flight leave no gaps between them.
"""
