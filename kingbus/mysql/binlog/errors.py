"""Defines the exceptions for malformed binlog events and for failures of the replication stream from the source.

After a `SourceStreamError` the relay reconnects to the source, unless the error is `fatal`. Replication then stops with
the status `error` until an operator acts.
"""

import re
from typing import ClassVar, Final

from kingbus.base.errors import KingbusError
from kingbus.base.texts import quote_shell_word
from kingbus.mysql.binlog.gtid import GtidSet


class MalformedEventError(KingbusError):
    """A binlog event cannot be decoded, because it is truncated or has an invalid field."""


class SourceStreamError(KingbusError):
    """The base class of the errors that end the stream of events from the source."""

    fatal: ClassVar[bool] = False


class ReplicationStreamEndedError(SourceStreamError):
    """The source ended the replication stream with an EOF packet. The relay reconnects, as after a lost connection."""


class SourceErrorPacket(SourceStreamError):  # noqa: N818 - it is the source's packet, not our error
    """The source ended the stream with an ERR packet."""

    def __init__(self, code: int, sqlstate: str, message: str) -> None:
        super().__init__(f"the source sent error {code} ({sqlstate}): {message}")
        self.code = code
        self.sqlstate = sqlstate
        self.message = message


class FatalSourceErrorPacket(SourceErrorPacket):
    """The source sent an ERR packet for a problem that reconnecting cannot fix, such as a purged binlog file or a
    missing privilege.
    """

    fatal = True


class UpstreamGapError(FatalSourceErrorPacket):
    """The source is a relay without GTIDs, and has sent all that it has before an accepted gap."""

    def __init__(self, code: int, sqlstate: str, message: str, *, place: str) -> None:
        super().__init__(code, sqlstate, message)
        self.hint = (
            f"Accept the gap at this relay too: kingbus source accept-gap {quote_shell_word(place)}. Each reader then "
            "gets an error at the gap, and needs a new snapshot"
        )


class GtidModeOffError(FatalSourceErrorPacket):
    """The source has `gtid_mode=OFF`, and so refuses to send the intact transactions that it logged with GTIDs."""

    hint = (
        "The log is intact, but with gtid_mode=OFF the server sends no transaction that has a GTID. Set "
        "gtid_mode = OFF_PERMISSIVE there, and keep that until the relay has caught up. Then: kingbus source start"
    )


class DuplicateReplicaIdError(SourceErrorPacket):
    """The source ended the relay's replication connection, because another replica connected with the same server UUID
    or server id.
    """

    hint = "A newer leader of this cluster is pulling, or another server uses the cluster's uuid or server id."


class BinlogFileNotOnSourceError(SourceErrorPacket):
    """The source does not have the binlog file in which the relay wanted to resume, so the relay must ask by GTID set
    instead.
    """


class DamagedSourceBinlogError(FatalSourceErrorPacket):
    """The source reports that it cannot read an event from its own binlog file at the requested position.

    The file is damaged or was deleted by hand, MariaDB crashed and left a half-written event, or the file differs from
    the relay's copy, so that no event starts at this position.
    """


class UnusableFileTailError(SourceStreamError):
    """The rest of the source's current binlog file is unusable, so the relay must reconnect and request events by GTID
    set instead of by position.
    """


class SourceLostStoredEventsError(SourceStreamError):
    """The source has lost or changed events that the relay has already stored from it."""

    fatal = True
    hint = (
        "The source lost the end of its binary log, by a crash or a restore. Compare "
        "gtid_executed of source and relay before pulling from it again."
    )


class DumpStartsMidFileError(SourceStreamError):
    """The source began sending in the middle of a binlog file of which the relay has no part yet.

    MariaDB 11.4 and later do this because of their GTID index. The relay must first request the file's initial events
    (FORMAT_DESCRIPTION and GTID_LIST) separately.
    """

    def __init__(self, file_name: str, position: int) -> None:
        super().__init__(f"the source starts {file_name} at position {position}")
        self.file_name = file_name


class FirstEventsReceivedError(SourceStreamError):
    """Ends a replication stream that was opened only to fetch a binlog file's first events (up to PREVIOUS_GTIDS or
    GTID_LIST), once those events have arrived. This is not a failure.
    """


class RangeReceivedError(SourceStreamError):
    """Ends a stream that was opened for one range of a binlog file, once that has arrived. This is not a failure."""


class BinlogFileNameReusedError(SourceStreamError):
    """The source's binlog file has the same name as a file that the relay has stored, but is a different file, for
    example after RESET MASTER. The relay then stores the source's files as a new series (epoch).
    """


class ChecksumMismatchError(SourceStreamError):
    """An event's CRC32 is wrong. No part of the event was stored."""


class PurgedTransactionsError(SourceStreamError):
    """The source has purged transactions that the relay has not received yet, so continuing would leave a hole in the
    relayed binlog.
    """

    fatal = True
    hint = (
        "The source has purged them. Pull from a source that still has them, or accept that "
        "replicas never get them: kingbus source accept-gap."
    )

    def __init__(self, missing: GtidSet) -> None:
        super().__init__(f"the source no longer has transactions that the relay lacks: {missing}")
        self.missing = missing


class AnonymousTransactionError(SourceStreamError):
    """The source sent a transaction without a GTID, although the relay replicates by GTID."""

    fatal = True
    hint = "Set gtid_mode=ON at the source, so that every transaction has a GTID."


class GtidModeOnError(AnonymousTransactionError):
    """The source has `gtid_mode=ON`, and so refuses to send the intact transactions that it logged without GTIDs."""

    hint = (
        "The log is intact, but with gtid_mode=ON the server sends no transaction from before that setting. Set "
        "gtid_mode = ON_PERMISSIVE there, and keep that until the relay has caught up. Then: "
        "kingbus source start"
    )


class MalformedStreamError(SourceStreamError):
    """The replication stream from the source is malformed: it has an invalid packet, packet sequence number, binlog
    position or event.
    """


class EventTooLargeError(SourceStreamError):
    """The source sent a binlog event of 16 MiB or more whose type the relay must decode as a whole.
    Events that large are supported only if the relay can pass them on without decoding.
    """

    fatal = True


class FragmentedRowsError(SourceStreamError):
    """The source has cut a row event into fragments, which the relay does not read."""

    fatal = True
    hint = (
        "At the source, give binlog_row_event_fragment_threshold its default, and run FLUSH BINARY LOGS and PURGE "
        "BINARY LOGS TO the file after that one. Readers then lack the rest of the file, and must be renewed. Go on "
        "with: kingbus source start"
    )

    def __init__(self, place: str) -> None:
        super().__init__(f"kingbus cannot relay the fragments of a row event (MariaDB's PARTIAL_ROW_DATA) {place}")


class InconsistentTransactionError(SourceStreamError):
    """The source's binlog events do not form valid transactions; for example, a transaction starts inside another
    transaction, or a GTID is repeated. The error is fatal, because a retry would receive the same events.
    """

    fatal = True


class TruncatedTransactionError(InconsistentTransactionError):
    """A binlog file of the source ends in the middle of a transaction, because the source crashed while writing that
    transaction.
    """


FILE_NOT_FOUND_CODE: Final = 29
"""The error of a server that cannot open a binlog file which its index lists."""
_DUPLICATE_SERVER_ID_CODE = 4052  # MariaDB sends this error code for a duplicate server id.
_DAMAGED_BINLOG_ERROR_TEXTS = (
    "truncated in the middle of event",
    "bogus data in log event",
    "event entry exceeded max_allowed_packet",
    "did not pass crc check",
    "corrupt",
    "error reading log event",
    "error reading header of binary log",
    "error reading the header from the binary log",
    "bad magic number",
    "invalid event",
    "decryption failure",
    "could not open log file",
    "failed to open",
    "failed to find format descriptor",
)
"""Parts of the messages with which a source reports that it cannot read an event from its file."""

TEMPORARY_ERROR_CODES: Final = frozenset(
    (
        1021,  # The server's disk is full, and the server waits for space.
        1037,  # The server is out of memory.
        1040,  # The server has too many connections.
        1041,  # The server is out of resources.
        1042,  # The server cannot look up the client's host name.
        1047,  # The server is a Galera node that is not ready yet.
        1053,  # The server is shutting down.
        1135,  # The server cannot create a new thread.
        1152,  # The server aborted the connection.
        1154,  # The codes 1154 to 1161 are network errors.
        1155,
        1156,
        1157,
        1158,
        1159,
        1160,
        1161,
        1184,  # The server aborted a new connection.
        1203,  # The account has reached max_user_connections.
        1205,  # A wait for a lock timed out.
        1213,  # The server found a deadlock.
        1226,  # The account has used up its connections or queries per hour.
        1317,  # The query was interrupted.
        1927,  # MariaDB reports that the connection was killed.
        1969,  # The query exceeded MariaDB's max_statement_time.
        3024,  # The query exceeded max_execution_time.
        3032,  # The server is in offline_mode.
        3168,  # The server is not available.
        3169,  # The session was killed.
        4031,  # The server disconnected the client for inactivity.
    )
)
"""The MySQL and MariaDB error codes for problems that may go away by themselves, so that a later retry can succeed."""

FATAL_SERVER_ERROR_CODES: Final = frozenset(
    (
        1044,  # The account may not access the database.
        1045,  # The server denied the login.
        1129,  # The host is blocked after many errors, until FLUSH HOSTS.
        1130,  # The host is not allowed to connect.
        1227,  # The account lacks the REPLICATION SLAVE privilege.
        1236,  # The source cannot send its binlog from the requested position or GTID set.
        1251,  # The client does not support the authentication plugin.
        1524,  # The server does not have the authentication plugin.
        1698,  # The server denied a login without a password.
        1773,  # The server rejected a malformed GTID set.
        1820,  # The account's password must be changed.
        1862,  # The account's password has expired.
        3118,  # The account is locked.
        3159,  # The server accepts only encrypted connections.
        3955,  # The account is blocked after failed logins.
        4151,  # MariaDB reports that the account is locked.
    )
)
"""The MySQL and MariaDB error codes that retrying cannot fix, so that replication stops until an operator acts. During
a login, every error that is not in `TEMPORARY_ERROR_CODES` is treated that way.
"""


_RELAY_GAP_PATTERN: Final = re.compile(r"\(an accepted gap\)\. The log goes on at (\S+), position (\d+)")
"""The part of `mysql.protocol.errors.gap_reached_error` that relays of other versions rely on. Error 1236 has no other
field.
"""


def parse_err_packet(payload: bytes) -> tuple[int, str, str]:
    """Return the code, SQL state and message of an ERR packet.

    The layout is 0xff, the code as u16, `#` with five characters of state, and the message.
    """
    code = int.from_bytes(payload[1:3], "little")
    state, text = "HY000", payload[3:]
    if text[:1] == b"#":
        state, text = text[1:6].decode("ascii", "replace"), text[6:]
    return code, state, text.decode("utf-8", "replace")


def exception_for_err_packet(code: int, sqlstate: str, message: str) -> SourceStreamError:
    """Return the exception for an ERR packet that the source sent in the replication stream. The exception's class
    depends on the error code and message, and decides whether the relay reconnects.
    """
    if code == 1236:
        lowered = message.lower()
        if "same server_uuid" in lowered:
            return DuplicateReplicaIdError(code, sqlstate, message)
        if "position > file size" in lowered or "from impossible position" in lowered:
            return SourceLostStoredEventsError(
                f"the relay has more of the file than the source: error {code} ({sqlstate}): {message}"
            )
        if "could not find first log file name" in lowered:
            return BinlogFileNotOnSourceError(code, sqlstate, message)
        if gap := _RELAY_GAP_PATTERN.search(message):
            return UpstreamGapError(code, sqlstate, message, place=f"{gap[1]}:{gap[2]}")
        if "cannot replicate anonymous transaction" in lowered:
            refusal = GtidModeOnError if "gtid_mode = on" in lowered else AnonymousTransactionError
            return refusal(f"error {code} ({sqlstate}): {message}")
        if "cannot replicate gtid-transaction" in lowered:
            return GtidModeOffError(code, sqlstate, message)
        if any(text in lowered for text in _DAMAGED_BINLOG_ERROR_TEXTS):
            return DamagedSourceBinlogError(code, sqlstate, message)
    if code == FILE_NOT_FOUND_CODE:
        return DamagedSourceBinlogError(code, sqlstate, message)
    if code == _DUPLICATE_SERVER_ID_CODE:
        return DuplicateReplicaIdError(code, sqlstate, message)
    kind = FatalSourceErrorPacket if code in FATAL_SERVER_ERROR_CODES else SourceErrorPacket
    return kind(code, sqlstate, message)
