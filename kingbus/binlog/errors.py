"""Defines the exceptions for malformed binlog events and for failures of the replication stream
from the source.

After a `SourceError` the relay reconnects to the source, unless the error is `fatal`. Replication
then stops with the status `error` until an operator acts.
"""

from typing import ClassVar, Final

from kingbus.binlog.gtid import GtidSet
from kingbus.errors import KingbusError


class MalformedEventError(KingbusError):
    """The event is malformed."""


class SourceError(KingbusError):
    """The base class of the errors that end the stream of events from the source."""

    fatal: ClassVar[bool] = False


class StreamEndedError(SourceError):
    """The source ended the stream with an EOF packet, as if the connection was lost."""


class SourceErrorPacket(SourceError):  # noqa: N818 - it is the source's packet, not our error
    """The source ended the stream with an ERR packet."""

    def __init__(self, code: int, sqlstate: str, message: str) -> None:
        super().__init__(f"the source sent error {code} ({sqlstate}): {message}")
        self.code = code
        self.sqlstate = sqlstate
        self.message = message


class FatalSourceErrorPacket(SourceErrorPacket):
    """An ERR packet that a retry cannot avoid, as for a purged file or a missing privilege."""

    fatal = True


class ReplacedAtSourceError(SourceErrorPacket):
    """The source ended the relay's replication connection, because another replica connected with
    the same server UUID or server id.
    """

    hint = (
        "A newer leader of this cluster is pulling, or another server uses the cluster's uuid or "
        "server id."
    )


class UnknownFileError(SourceErrorPacket):
    """The source does not have the binlog file in which the relay wanted to resume, so the relay
    must ask by GTID set instead.
    """


class BrokenFileError(FatalSourceErrorPacket):
    """The source cannot read its own binlog file from this position on.

    After a crash MariaDB leaves a half-written event, and continues in the next file. Or the
    source's file differs from the file that the relay received, and no event starts at this
    position.
    """

    hint = "The source's binary log is damaged. Pull from a server that has a complete one."


class UnusableFileTailError(SourceError):
    """The rest of the source's current binlog file is unusable, so the relay must reconnect and
    request events by GTID set instead of by position.
    """


class SourceLostTailError(SourceError):
    """The source has lost or changed events that the relay has already stored from it."""

    fatal = True
    hint = (
        "The source lost the end of its binary log, by a crash or a restore. Compare "
        "gtid_executed of source and relay before pulling from it again."
    )


class DumpStartsMidFileError(SourceError):
    """The source began sending in the middle of a binlog file of which the relay has no part yet.

    MariaDB 11.4 and later do this because of their GTID index. The relay must first request the
    file's initial events (FORMAT_DESCRIPTION and GTID_LIST) separately.
    """

    def __init__(self, file_name: str, position: int) -> None:
        super().__init__(f"the source starts {file_name} at position {position}")
        self.file_name = file_name


class FirstEventsReceivedError(SourceError):
    """Ends a replication stream that was opened only to fetch a binlog file's first events (up to
    PREVIOUS_GTIDS or GTID_LIST), once those events have arrived. This is not a failure.
    """


class DifferentFileError(SourceError):
    """The source has a different binlog file under the name of a stored file, so the relay starts a
    new epoch (a new series of files).
    """


class ChecksumMismatchError(SourceError):
    """An event's CRC32 is wrong. No part of the event was stored."""


class GapError(SourceError):
    """The relay lacks transactions that come before the source's next file."""

    fatal = True
    hint = (
        "The source has purged them. Pull from a source that still has them, or accept that "
        "replicas never get them: kingbus source accept-gap."
    )

    def __init__(self, missing: GtidSet) -> None:
        super().__init__(f"the source no longer has transactions that the relay lacks: {missing}")
        self.missing = missing


class AnonymousTransactionError(SourceError):
    """A transaction without a GTID, although the relay uses GTIDs."""

    fatal = True
    hint = "Set gtid_mode=ON at the source, so that every transaction has a GTID."


class MalformedStreamError(SourceError):
    """The stream is malformed: framing, sequence numbers, positions or an event."""


class EventTooLargeError(SourceError):
    """An event of 16 MiB or more, of a type that has to be read completely."""

    fatal = True


class InconsistentTransactionError(SourceError):
    """The source's binlog events do not form valid transactions; for example, a transaction starts
    inside another transaction, or a GTID is repeated. The error is fatal, because a retry would
    receive the same events.
    """

    fatal = True


class SequenceOutOfOrderError(InconsistentTransactionError):
    """Sequence numbers decrease within a MariaDB domain, and a cluster node of an earlier version
    would serve such a log wrongly.
    """

    hint = "Upgrade the members that still run an earlier version; then the relay goes on."


class TruncatedTransactionError(InconsistentTransactionError):
    """A file ends inside a transaction, which its server was writing when it crashed."""


_DUPLICATE_SERVER_ID_CODE = 4052  # MariaDB sends this error code for a duplicate server id.
_BROKEN_FILE_TEXTS = (
    "truncated in the middle of event",
    "bogus data in log event",
    "event entry exceeded max_allowed_packet",
    "did not pass crc check",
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
"""Temporary errors of MySQL and MariaDB servers."""

_GTID_MODE_TOO_EARLY_HINT: Final = (
    "The relay lacks transactions from before gtid_mode was ON. Set it to ON_PERMISSIVE at the "
    "source until the relay has them, and: kingbus source start"
)

FATAL_SERVER_ERROR_CODES: Final = frozenset(
    (
        1044,  # The account may not access the database.
        1045,  # The server denied the login.
        1129,  # The host is blocked after many errors, until FLUSH HOSTS.
        1130,  # The host is not allowed to connect.
        1227,  # The account lacks the REPLICATION SLAVE privilege.
        1236,  # The source cannot serve the dump request.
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
"""The MySQL and MariaDB error codes that retrying cannot fix, so that replication stops until an
operator acts. During a login, every error that is not in `TEMPORARY_ERROR_CODES` is treated that
way.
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


def exception_for_err_packet(code: int, sqlstate: str, message: str) -> SourceError:
    """Return the exception that fits an ERR packet in the source's dump."""
    if code == 1236:
        lowered = message.lower()
        if "same server_uuid" in lowered:
            return ReplacedAtSourceError(code, sqlstate, message)
        if "position > file size" in lowered or "from impossible position" in lowered:
            return SourceLostTailError(
                "the relay has more of the file than the source: "
                f"error {code} ({sqlstate}): {message}"
            )
        if "could not find first log file name" in lowered:
            return UnknownFileError(code, sqlstate, message)
        if "cannot replicate anonymous transaction" in lowered:
            hint = _GTID_MODE_TOO_EARLY_HINT if "gtid_mode = on" in lowered else ""
            return AnonymousTransactionError(f"error {code} ({sqlstate}): {message}", hint=hint)
        if any(text in lowered for text in _BROKEN_FILE_TEXTS):
            return BrokenFileError(code, sqlstate, message)
    if code == _DUPLICATE_SERVER_ID_CODE:
        return ReplacedAtSourceError(code, sqlstate, message)
    kind = FatalSourceErrorPacket if code in FATAL_SERVER_ERROR_CODES else SourceErrorPacket
    return kind(code, sqlstate, message)
