"""Keeps polls from using up the connections of a MariaDB replica whose disk is full.

SHOW SLAVE STATUS waits for the thread that cannot write, and reads of some variables then wait for that statement. Such
a session outlives its client. The process list still answers.
"""

from typing import Final

from kingbus.servers.errors import ServerError
from kingbus.servers.reader import ServerQueries

# MySQL skips the comment.
_HUNG_POLLS_QUERY: Final = (
    "SELECT 0 /*M!100000 + (SELECT COUNT(*) FROM information_schema.processlist WHERE time >= 5"
    " AND info RLIKE '^SHOW ((ALL )?(SLAVE|REPLICA)S? STATUS|GLOBAL VARIABLES)') */ AS hung"
)


def require_no_hung_poll(server: ServerQueries, address: str) -> None:
    """Raise ServerError if another poll would only hang behind an earlier one."""
    if any(row.get("hung") for row in server.run_first_accepted_statement(_HUNG_POLLS_QUERY) or ()):
        raise ServerError(f"{address}: an earlier status query still hangs; check whether its disk is full")
