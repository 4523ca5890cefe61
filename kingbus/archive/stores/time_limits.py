"""The time limits of a request to an object store, which are the same for all of them."""

from typing import Final

CONNECT_SECONDS_MAX: Final = 5.0
READ_SECONDS_MAX: Final = 60.0
"""The longest pause between two received packets. It does not limit the duration of a whole download."""
UPLOAD_STALL_SECONDS_MAX: Final = 60.0
"""How long an upload may make no progress before the request fails."""
SDK_REQUEST_ATTEMPTS: Final = 2
"""An SDK retries so little because the callers retry too."""
REREAD_SECONDS: Final = 30.0
"""After so long, a file of credentials that was unusable is read again even if it has not changed."""
