"""Implements `kingbus server check`, which connects to every cluster member like a replica, in parallel, and reports
whether each member serves the newest transaction.

It reads that transaction with the pymysqlreplication library. That library shares no code with kingbus, so the test is
independent. The connection uses server id 0 and no UUID, and does not wait for new events. It therefore displaces no
real replica, and the node does not record it as a replica.
"""

import logging
import socket
import ssl
import time
from concurrent.futures import wait
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, TypedDict, cast
from urllib.parse import urlsplit

import pymysql
from pymysql.constants import CR, ER
from pymysqlreplication import BinLogStreamReader, event, row_event

from kingbus.admin.api.client import AdminClient
from kingbus.base.api_types import MemberStatusData, NewestData
from kingbus.base.background import run_in_daemon_thread
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.net.resolver import describe_attempt
from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.base.security.secrets import Secret
from kingbus.cli.common.option_values import reject_password_in_user_name
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import format_channel_suffix, print_prose, show_table
from kingbus.mysql.binlog.event_types import TRANSACTION_START_TYPES, EventType
from kingbus.mysql.servers.wire.driver import (
    Parts,
    PasswordWithholdingConnection,
    create_bare_tls_context,
    enable_connection_tls,
)

NEWEST_TRANSACTION_RETRY_SECONDS: Final = 0.2
"""The pause before `kingbus server check` requests the newest transaction again from a node that has not received that
transaction yet.
"""
_FORWARDING_TEST_QUERY: Final = "SELECT DATABASE()"
"""A query that the relay forwards to the source instead of answering itself. Running it tests whether the source
accepts the account that is configured for forwarding (`--queries-as`).
"""
_EVENT_POSITION_MODULUS: Final = 1 << 32
"""The modulus of the position in an event header, which has 32 bits and wraps around."""
_DECODED_EVENT_CLASSES: Final = (
    event.FormatDescriptionEvent,
    event.RotateEvent,
    event.GtidEvent,
    event.MariadbGtidEvent,
    event.XidEvent,
    event.NotImplementedEvent,
    row_event.WriteRowsEvent,
    row_event.UpdateRowsEvent,
    row_event.DeleteRowsEvent,
)
"""The binlog event classes that `kingbus server check` lets pymysqlreplication decode. Statements and column values are
not decoded, so that a column type unknown to the library does not fail a healthy node.
"""

_LISTENER_RESULT_COLUMNS: Final = {
    "member": "MEMBER",
    "listener": "LISTENER",
    "result": "RESULT",
    "tls": "TLS",
    "transaction": "TRANSACTION READ",
    "behind_bytes": "BYTES BEHIND",
    "behind_seconds": "SECONDS",
}


class ListenerCheckResult(TypedDict):
    member: str
    listener: str | None
    result: str
    failed_step: str | None
    error: str | None
    tls: str | None
    transaction: str | None
    behind_bytes: int | None
    behind_seconds: int | None


class ListenerCheckReport(TypedDict):
    ok: bool
    channel: str
    members: list[ListenerCheckResult]
    errors: list[str]
    notes: list[str]


def build_probe_login(user: str, password: str, *, ca: Path | None, cert: Path | None, key: Path | None) -> ProbeLogin:
    """Build the credentials and TLS context with which `kingbus server check` logs in to each node like a replica.
    Raises UsageError for invalid options.
    """
    reject_password_in_user_name("--user", user, password)
    if key is not None and cert is None:
        raise UsageError("--ssl-key needs --ssl-cert")
    mode = "verify-identity" if ca else "required" if cert else "preferred"
    tls = TlsOptions(mode=mode, ca=str(ca or ""))
    context = create_bare_tls_context(tls)
    try:
        if ca is not None:
            context.load_verify_locations(ca)
    except OSError as error:
        raise UsageError(f"--ssl-ca {ca} cannot be used: {error.strerror}") from error
    try:
        if cert is not None:
            context.load_cert_chain(cert, key, password="")
    except OSError as error:
        raise UsageError(f"--ssl-cert {cert} or its key cannot be used: {error.strerror}") from error
    return ProbeLogin(user=user, password=Secret(password), tls=tls, ssl_context=context)


def probe_replica_ports_of_all_members(
    api: AdminClient, login: ProbeLogin, *, channel: str, seconds: float
) -> ListenerCheckReport:
    """Connect to every member's port for replicas in parallel, read the channel's newest transaction there, and return
    the report of `kingbus server check`. Raises AdminApiError.
    """
    members = api.get_cluster_status()["members"]
    others = [each["name"] for each in api.get_channels() if each["name"] not in {"", channel}]
    newest = api.get_binlog_server_newest(channel=channel)
    probes: dict[str, ListenerProbe] = {}
    nodes = api.get_binlog_server_nodes(channel=channel)["nodes"]
    if channel and not nodes and _is_user_bound_to_channel(api, login.user, channel):
        nodes = api.get_binlog_server_nodes()["nodes"]
    for node in nodes:
        address = Address(host=node["host"], port=node["port"])
        # Replace a wildcard address, which only a single-node cluster reports, by the host of the admin URL.
        if address.is_wildcard:
            address = Address(host=urlsplit(api.url).hostname or "", port=address.port)
        probes[node["name"]] = ListenerProbe(address, login, newest, seconds)
    # A probe that is still running after that time is abandoned.
    wait([run_in_daemon_thread(probe.run) for probe in probes.values()], seconds)

    rows = [_build_listener_result(member, probes.get(member["name"])) for member in members]
    errors = [f"{row['member']}: {row['failed_step']}: {row['error']}" for row in rows if row["result"] == "failed"]
    if not any(row["listener"] for row in rows):
        errors.append(f"no node listens for replicas{format_channel_suffix(channel)}; see kingbus server start")
    if not newest["is_current"]:
        errors.append(
            "no leader confirms which transaction is the cluster's newest, so the listeners may "
            "be out of date; see kingbus status"
        )
    notes = [
        f"{name}: the user's statements could not be checked: {reason}"
        for name, probe in probes.items()
        if (reason := probe.unchecked)
    ]
    if newest["is_current"]:
        receiver = api.get_binlog_syncer_status(channel=channel)["status"]
        if receiver != "running":
            notes.append(f"the source may have newer transactions (receiver: {receiver})")
    if newest["file"] and newest["end"] is None:
        notes.append("the relay holds no transaction, so the check reads only the start of its last binlog file")
    if others and not channel:
        notes.append(f"check the other channels with --channel: {', '.join(others)}")
    return ListenerCheckReport(ok=not errors, channel=channel, members=rows, errors=errors, notes=notes)


def _is_user_bound_to_channel(api: AdminClient, user: str, channel: str) -> bool:
    """Return whether `kingbus channel bind` has limited the user to this replication channel. Such a user gets that
    channel's binlog even on the default channel's port.
    """
    users = api.get_users(channel=channel)
    return any((each["name"], each["channel"]) == (user, channel) for each in users)


def _build_listener_result(member: MemberStatusData, probe: ListenerProbe | None) -> ListenerCheckResult:
    error, step = (probe.error, probe.step) if probe else (None, None)
    if error is None and not member["isUp"]:
        error, step = member["problem"] or "it is down", "member"
    return ListenerCheckResult(
        member=member["name"],
        listener=str(probe.address) if probe else None,
        result="failed" if error is not None else "ok" if probe else "no listener",
        failed_step=None if error is None else step,
        error=error,
        tls=probe.tls if probe else None,
        transaction=probe.transaction if probe else None,
        behind_bytes=member.get("behind_bytes"),
        behind_seconds=member.get("behind_seconds"),
    )


def show_report(report: ListenerCheckReport) -> None:
    show_table(report["members"], _LISTENER_RESULT_COLUMNS)
    print_prose(*report["errors"], *report["notes"])


class ListenerProbeError(KingbusError):
    """During `kingbus server check`, a node did not send the expected binlog events."""


def _raise_on_error_log_record(record: logging.LogRecord) -> bool:
    """Act as a logging filter for pymysqlreplication: raise ListenerProbeError for an ERROR record, and drop all other
    records.

    This is needed because the library only logs a wrong event checksum instead of raising. Its warnings concern only
    row decoding, which is irrelevant here.
    """
    if record.levelno >= logging.ERROR:
        raise ListenerProbeError(record.getMessage())
    return False


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeLogin:
    user: str
    password: Secret
    tls: TlsOptions
    ssl_context: ssl.SSLContext


class ListenerProbe:
    """Tests one node for `kingbus server check` by logging in like a replica and reading the newest transaction. Other
    threads may read the public result fields while the test runs.
    """

    def __init__(self, address: Address, login: ProbeLogin, newest: NewestData, seconds: float) -> None:
        self.address = address
        self.step = "port"
        """The stage that the connection test has reached, which is reported if the test fails: "port", "tls", "login",
        "stream" or "queries".
        """
        self.error: str | None = f"not finished within {seconds:g} s"
        """The reason why the probe failed or has not finished; None once it has succeeded."""
        self.unchecked: str | None = None
        """The reason why forwarding the user's SQL statements to the source could not be tested, or None. This does not
        make the listener check fail.
        """
        self.tls: str | None = None
        self.transaction: str | None = None
        self._login = login
        self._newest = newest
        self._seconds = seconds
        self._deadline = time.monotonic() + seconds
        self._connections = 0
        self._open = ExitStack()

    def run(self) -> None:
        """Read the cluster's newest transaction from this node like a replica, and then test whether queries are
        forwarded to the source. The outcome is stored in `error`, `step` and the other public fields. May block beyond
        the time limit.
        """
        logging.getLogger("pymysqlreplication").addFilter(_raise_on_error_log_record)
        try:
            while not self._dump_newest_transaction():
                self.error = "the stream ends before the cluster's newest transaction does"
                if time.monotonic() + NEWEST_TRANSACTION_RETRY_SECONDS > self._deadline:
                    return
                time.sleep(NEWEST_TRANSACTION_RETRY_SECONDS)
        except Exception as error:  # noqa: BLE001 - a parser fails in any way on a wrong stream
            if self.step == "login" and _is_tls_error(error):
                self.step = "tls"
            self.error = _describe_probe_error(error)
        else:
            self.unchecked, self.error = f"no answer within {self._seconds:g} s", None
            self._test_forwarded_query()

    def _test_forwarded_query(self) -> None:
        """Send a test query that the relay forwards to the source for a user with --queries-as.

        Only an access-denied error fails the check. Other errors are merely noted, because replicas can read the binlog
        while the source is down.
        """
        self._connections = 0
        try:
            with self._open:
                connection = self._connect()
                self.step = "queries"
                connection.query(_FORWARDING_TEST_QUERY)
        except Exception as error:  # noqa: BLE001 - as in `run`
            if error.args[:1] != (ER.ACCESS_DENIED_ERROR,):
                self.unchecked = _describe_probe_error(error)
                return
            self.error = _describe_probe_error(error)
        self.unchecked = None

    def _dump_newest_transaction(self) -> bool:
        """Request the binlog from this node once, and return whether the cluster's newest transaction arrived
        completely. If the relay has no transaction yet, receiving a FORMAT_DESCRIPTION event counts as success.
        """
        self._connections = 0
        stream = BinLogStreamReader(
            connection_settings={},
            pymysql_wrapper=self._connect,
            server_id=0,
            log_file=self._newest["file"] or "",
            log_pos=self._newest["position"],
            resume_stream=True,
            only_events=_DECODED_EVENT_CLASSES,
            filter_non_implemented_events=False,
            only_tables=(),
            verify_checksum=True,
            enable_logging=False,
        )
        with self._open:
            if (end := self._newest["end"]) is not None:
                self.transaction = self._read_transaction(stream, end % _EVENT_POSITION_MODULUS)
                return self.transaction is not None
            if not any(isinstance(each, event.FormatDescriptionEvent) for each in stream):
                raise ListenerProbeError("the relay has no binlog file yet; see kingbus source status")
        return True

    def _read_transaction(self, stream: Any, end: int) -> str | None:
        """Read one transaction from the binlog stream. Return its GTID, or `FILE:POSITION` if no GTID can be decoded.
        Return None if the stream ends before the transaction is complete.
        """
        newest = self._newest
        found: str | None = None
        for each in stream:
            if found is not None:
                if each.event_type in TRANSACTION_START_TYPES or stream.log_pos == end:
                    return found
                if each.event_type == EventType.ROTATE:
                    return found
            elif each.event_type in TRANSACTION_START_TYPES:
                place = f"{newest['file']}:{newest['position']}"
                # Fall back to the file position, because pymysqlreplication cannot read a tagged GTID.
                found = getattr(each, "gtid", place)
                if found not in {place, newest["gtid"]}:
                    raise ListenerProbeError(f"it sent {found} at {place}, in place of {newest['gtid']}")
        return found if stream.log_pos == end else None

    def _connect(self, **settings: Any) -> PasswordWithholdingConnection:
        """Open a MySQL connection to the node under test. pymysqlreplication calls this twice: once for the binlog
        stream, and once for SQL queries.
        """
        self._connections += 1
        # Refuse a third connection, because pymysqlreplication would otherwise reconnect forever.
        if self._connections > 2:
            raise ListenerProbeError("the connection was lost during the dump")
        login, address = self._login, self.address
        # Make the socket timeout longer than the check's overall time limit, so that a node that hangs is always
        # reported as "not finished" instead of sometimes as a socket error.
        seconds = self._seconds + 1
        self.step = "port"
        try:
            plain = socket.create_connection((address.host, address.port), seconds)
        except OSError as error:
            raise OSError(error.errno, f"{error.strerror or error} {describe_attempt(str(address))}") from None
        self._open.enter_context(plain)
        self.step = "login"
        connection = PasswordWithholdingConnection(
            # Allow sending the plain password to this node, because the node's address comes from the cluster's own
            # admin API.
            is_trusted=True,
            tls_mode=login.tls.mode,
            host=address.host,
            port=address.port,
            user=login.user,
            password=login.password.reveal().encode(),
            cursorclass=settings.get("cursorclass", pymysql.cursors.Cursor),
            autocommit=None,
            read_timeout=seconds,
            write_timeout=seconds,
            program_name="kingbus",
            # PyMySQL's own TLS setup is disabled, because `enable_connection_tls` configures TLS below.
            ssl_disabled=True,
            defer_connect=True,
        )
        parts = cast("Parts", connection)
        self._open.callback(parts._force_close)  # noqa: SLF001
        enable_connection_tls(parts, login.tls, login.ssl_context)
        parts.connect(plain)
        secured = parts._sock  # noqa: SLF001
        self.tls = secured.version() if isinstance(secured, ssl.SSLSocket) else "none"
        self.step = "stream"
        return connection


def _is_tls_error(error: Exception) -> bool:
    is_not_offered = error.args[:1] == (CR.CR_SSL_CONNECTION_ERROR,)
    return is_not_offered or isinstance(error.__context__, ssl.SSLError)


def _describe_probe_error(error: Exception) -> str:
    if isinstance(error.__context__, ssl.SSLCertVerificationError):
        return f"the certificate is refused: {error.__context__.verify_message}"
    if isinstance(error, pymysql.MySQLError) and len(error.args) == 2:
        return f"{error.args[1]} (error {error.args[0]})"
    if isinstance(error, OSError):
        return error.strerror or str(error)
    return str(error) if isinstance(error, KingbusError) else f"unreadable answer: {error!r}"
