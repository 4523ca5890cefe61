"""The listener with real clients over loopback, and a small source in memory behind it."""

import random
import ssl
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pymysql
import pytest
import structlog
import trio
import trio.testing

from kingbus.base import metrics
from kingbus.base.inputs.addresses import Address
from kingbus.base.net.sockets import AddressInUseError, ListenError
from kingbus.base.security.certificate_files import read_certificate_and_key
from kingbus.base.security.requirement import AccountTlsRequirement
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.semi_sync import build_ack_packet
from kingbus.mysql.protocol import auth
from kingbus.mysql.protocol.commands import (
    BinlogDumpCommand,
    RegisterReplicaCommand,
    encode_binlog_dump_command,
    encode_register_replica,
)
from kingbus.mysql.protocol.constants import PACKET_PAYLOAD_MAX, Capability, ColumnType, DumpFlag
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.mysql.protocol.messages import HandshakeResponse, SslRequest
from kingbus.mysql.protocol.packet import frame_payload_as_packets
from kingbus.mysql.protocol.resultset import Column, ResultSet
from kingbus.relay.accounts.users import RelayUserAccount, build_user_record, user_from_stored_record
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.replicas.dump.request import STATE_ALL_SENT, DumpRefusedError
from kingbus.relay.replicas.server.binlog_server import BinlogServer
from kingbus.relay.replicas.server.client_wire import default_auth_plugin_for, format_handshake_version
from kingbus.relay.replicas.wire import streams
from kingbus.relay.sql.prepared import PreparedStatements
from tests.support.certificates import certificate
from tests.support.issued import OTHER_AUTHORITY, authority_file, issue, issue_to_client
from tests.support.replicas.binlog_server import (
    KEY,
    LOCAL,
    OK,
    PASSWORD,
    REPLICA,
    USERS,
    MemoryDumper,
    begin_dump,
    connect,
    dump_gtid,
    replica,
    serving,
    until,
    without_digest,
)
from tests.support.replicas.raw_client import FLAGS, Framed
from tests.support.replicas.served_properties import UUID, MemorySource
from tests.support.scrambles import sha2_scramble


def dump_position(file: str = "", position: int = 4) -> bytes:
    """COM_BINLOG_DUMP as a MariaDB replica sends it."""
    head = b"\x12" + position.to_bytes(4, "little") + b"\2\0" + (71).to_bytes(4, "little")
    return head + file.encode()


def login(server: BinlogServer, ask: str = "SELECT @@server_id, @@server_uuid", **arguments: object) -> list:
    """Log in with a real client and ask something; what it got."""
    options = {"user": "repl", "password": PASSWORD, "read_timeout": 10} | arguments
    with pymysql.connect(host="127.0.0.1", port=server.address.port, **options) as client, client.cursor() as cursor:
        cursor.execute(ask)
        return list(cursor.fetchall())


# Login -----------------------------------------------------------------------------------------


def digest_of(server: BinlogServer) -> bytes | None:
    return server.users.build_auth_account(
        "repl", server.users.find_account_for_login("repl", "127.0.0.1")
    ).cached_fast_auth_digest


async def test_second_login_uses_caching_sha2_fast_authentication() -> None:
    """The first one is checked against the verifier, and remembered until the password changes."""
    async with serving() as server:
        assert digest_of(server) is None
        for _ in range(2):
            assert await trio.to_thread.run_sync(login, server) == [(11, UUID)]
            assert digest_of(server) is not None
        server.set_users([without_digest("repl", "other")])
        assert digest_of(server) is None


def test_a_cached_password_digest_is_ignored_after_the_password_changes() -> None:
    """A member that knows no digests changes the rest of a user and keeps it."""
    user, other = build_user_record("repl", PASSWORD), build_user_record("repl", "other")
    user.sha2_verifier, user.native_verifier = other.sha2_verifier, other.native_verifier
    assert user_from_stored_record(user).sha2_fast_auth_digest is None
    assert user_from_stored_record(other).sha2_fast_auth_digest == auth.caching_sha2_fast_auth_digest(b"other")
    assert user_from_stored_record(build_user_record("repl", PASSWORD, native=False)).sha2_fast_auth_digest is None


async def test_first_caching_sha2_login_needs_neither_tls_nor_the_rsa_public_key() -> None:
    """As a replica of MySQL 8 comes with default settings, also to a node that just started."""
    async with serving() as server:
        server.set_users([user_from_stored_record(build_user_record("repl", PASSWORD))])
        async with await connect(server) as client:
            assert await client.login("repl", PASSWORD, plugin="fast sha2") == OK


@pytest.mark.parametrize(
    ("arguments", "code"),
    [({"password": "wrong"}, 1045), ({"password": ""}, 1045), ({"user": "nobody"}, 1045), ({"database": "shop"}, 1044)],
)
async def test_a_login_with_a_wrong_password_user_or_database_is_refused(arguments: dict, code: int) -> None:
    """A wrong password, none, an unknown user, a database that is not there."""
    async with serving() as server:
        with pytest.raises(pymysql.MySQLError) as caught:
            await trio.to_thread.run_sync(lambda: login(server, **arguments))

        assert caught.value.args[0] == code
        assert PASSWORD not in str(caught.value)


async def test_login_delay_grows_with_consecutive_failures_from_one_host(autojump_clock) -> None:
    """The more failures in a row from one host, the later the answer; a right login ends it, and waits as long, so that
    no answer tells nothing.
    """
    async with serving() as server:
        waits = []
        for password in ["wrong"] * 9 + [PASSWORD, "wrong"]:
            async with await connect(server) as client:
                before = trio.current_time()
                await client.login("repl", password)
                waits.append(round(trio.current_time() - before, 3))

        assert waits == [0, 0, 0, 0.25, 0.5, 1, 2, 2, 2, 2, 0]


@pytest.mark.parametrize("user", ["root", "repl", "nobody"])
async def test_login_delay_applies_to_clients_that_disconnect_after_failed_fast_auth(autojump_clock, user: str) -> None:
    """The request for the full password already tells that the scramble was wrong."""
    async with serving() as server:
        waits = []
        for _ in range(7):
            async with await connect(server) as client:
                response = HandshakeResponse(
                    capabilities=FLAGS,
                    user=user,
                    auth_response=sha2_scramble(b"wrong", (await client.greeting()).salt),
                    auth_plugin="caching_sha2_password",
                )
                before = trio.current_time()
                await client._say(response.encode())
                assert await client.payload() == b"\x01\x04"
                waits.append(round(trio.current_time() - before, 3))
            await until(lambda: not len(server.connections))

        assert waits == [0, 0, 0, 0, 0.25, 0.5, 1]


async def test_full_auth_counts_as_one_failed_login_only_if_the_password_is_wrong() -> None:
    """A user without a digest is asked for the right password in full, too."""
    async with serving() as server:
        with structlog.testing.capture_logs() as lines:
            await trio.to_thread.run_sync(login, server)
            with pytest.raises(pymysql.MySQLError):
                await trio.to_thread.run_sync(lambda: login(server, password="wrong"))
            await until(lambda: not len(server.connections))

        assert [line["event"] for line in lines].count("a login was refused") == 1


async def test_failed_tls_handshake_is_logged_with_the_openssl_reason(tmp_path: Path) -> None:
    """With OpenSSL's reason, since the client often shows none."""
    context = read_certificate_and_key(*issue(tmp_path)).build_server_tls_context()
    async with serving(ssl_context=context) as server, await connect(server) as client:
        request = SslRequest(capabilities=FLAGS | Capability.SSL, max_packet_size=0, charset=45)
        await client.greeting()
        with structlog.testing.capture_logs() as lines:
            await client._say(request.encode())
            await client.stream.send_all(b"GET / HTTP/1.1\r\n\r\n")
            await until(lambda: not len(server.connections))

        told = [(line["event"], line.get("reason")) for line in lines]
        assert ("a client's TLS handshake failed", "HTTP_REQUEST") in told


async def test_client_that_does_not_log_in_is_disconnected_after_ten_seconds(autojump_clock) -> None:
    """After ten seconds without a login the connection is closed."""
    async with serving() as server, await connect(server) as client:
        await client.payload()
        before = trio.current_time()
        assert await client.packet() is None

        assert trio.current_time() - before == pytest.approx(10, abs=0.1)
        await until(lambda: not len(server.connections))


@pytest.mark.parametrize("sent", [b"", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"])
async def test_unfinished_tls_handshake_is_dropped_at_the_login_timeout(
    autojump_clock: object, tmp_path: Path, sent: bytes
) -> None:
    """Within the time for the login, silent or halfway; others log in meanwhile."""
    del autojump_clock
    context = read_certificate_and_key(*issue(tmp_path)).build_server_tls_context()
    async with serving(ssl_context=context) as server, await connect(server) as client:
        request = SslRequest(capabilities=FLAGS | Capability.SSL, max_packet_size=0, charset=45)
        before = trio.current_time()
        await client.greeting()
        await client.stream.send_all(frame_payload_as_packets(request.encode(), 1)[0] + sent)
        async with await replica(server) as other:
            assert await other.execute("SET @a = 1") == OK
        assert await client.stream.receive_some() == b""
        assert trio.current_time() - before == pytest.approx(10, abs=0.1)
        await until(lambda: not len(server.connections))


async def test_non_mysql_client_gets_one_error_and_other_connections_continue() -> None:
    """A client that speaks something else is told once; the others go on."""
    async with serving() as server, await replica(server) as other:
        async with await connect(server) as client:
            await client.payload()
            await client.stream.send_all(b"GET / HTTP/1.1\r\n\r\n")
            assert (await client.stream.receive_some())[4:7] == b"\xff\x84\x04"
            assert await client.stream.receive_some() == b""
        assert await other.execute("SET @a = 1") == OK


async def test_a_client_can_log_in_over_tls(tmp_path: Path) -> None:
    """Where a certificate is configured TLS is offered, and the password travels inside."""
    certificate_file, key_file = certificate(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate_file, key_file)
    async with serving(ssl_context=context) as server:
        for _ in range(2):  # in full, then fast
            got = await trio.to_thread.run_sync(
                lambda: login(server, ssl_ca=str(certificate_file), ssl_verify_identity=False)
            )
            assert got == [(11, UUID)]
        # Without TLS it goes on as before.
        assert await trio.to_thread.run_sync(lambda: login(server, ssl_disabled=True))


async def test_ssl_status_variables_show_whether_the_connection_uses_tls(tmp_path: Path) -> None:
    """By the status values that it asks for, and whether it could have."""
    certificate_file, key_file = certificate(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate_file, key_file)

    async def told(server: BinlogServer, ask: str, **how: object) -> list[str]:
        rows = await trio.to_thread.run_sync(lambda: login(server, ask, **how))
        return [value for _, value in rows]

    async with serving(ssl_context=context) as server:
        cipher, version = await told(
            server, "SHOW STATUS LIKE 'Ssl\\_%'", ssl_ca=str(certificate_file), ssl_verify_identity=False
        )
        assert (cipher[:3], version) == ("TLS", "TLSv1.3")
        assert await told(server, "SHOW STATUS LIKE 'Ssl\\_%'", ssl_disabled=True) == ["", ""]
        assert await told(server, "SHOW VARIABLES LIKE 'have_ssl'", ssl_disabled=True) == ["YES"]
    async with serving() as server:
        assert await told(server, "SHOW VARIABLES LIKE 'have_ssl'") == ["DISABLED"]


@pytest.mark.parametrize("plugin", ["native", "switched to native", "full sha2", "fast sha2"])
async def test_every_login_method_works_over_tls(tmp_path: Path, plugin: str) -> None:
    """Then a dump comes the same way, packet for packet."""
    certificate_file, key_file = certificate(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate_file, key_file)
    async with serving(ssl_context=context, require_tls=True) as server:
        if plugin == "fast sha2":
            server.users.cache_fast_auth_digest(
                server.users.find_account_for_login("repl", "127.0.0.1"), PASSWORD.encode()
            )
        async with await connect(server) as client:
            await client.start_tls(ssl.create_default_context(cafile=str(certificate_file)))
            assert await client.login("repl", PASSWORD, plugin=plugin) == OK
            await begin_dump(client)


async def test_mariadb_client_can_verify_the_tls_certificate_through_its_password(tmp_path: Path) -> None:
    """As MariaDB's clients do from 11.4 on; without TLS there is nothing to be told."""
    certificate_file, key_file = certificate(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate_file, key_file)
    fingerprint = bytes(range(32))
    async with serving(ssl_context=context, fingerprint=fingerprint) as server:
        async with await connect(server) as client:
            await client.start_tls(ssl.create_default_context(cafile=str(certificate_file)))
            answer = await client.login("repl", PASSWORD)
        assert answer[: len(OK)] == OK
        assert answer[len(OK) :][:2] == b"\x41\x01"
        async with await connect(server) as client:
            assert await client.login("repl", PASSWORD) == OK


async def test_logins_without_tls_are_refused_when_tls_is_required(tmp_path: Path) -> None:
    """Error 3159, before any password is spoken of, for known and unknown users alike."""
    certificate_file, key_file = certificate(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate_file, key_file)
    async with serving(ssl_context=context, require_tls=True) as server:
        for user in ("repl", "nobody"):
            async with await connect(server) as client:
                assert (await client.login(user, PASSWORD))[:3] == b"\xff\x57\x0c"
                assert await client.packet() is None


async def test_client_certificates_are_requested_and_verified_once_an_account_needs_them(tmp_path: Path) -> None:
    """Nobody is asked for one until an account requires it; then every one must be valid."""
    files = certificate(tmp_path)
    context, asking = (ssl.create_default_context(ssl.Purpose.CLIENT_AUTH) for _ in range(2))
    for each in (context, asking):
        each.load_cert_chain(*files)
    asking.load_verify_locations(authority_file(tmp_path))
    asking.verify_mode = ssl.CERT_OPTIONAL
    ours = str(issue_to_client(tmp_path))
    others = str(issue_to_client(tmp_path, authority=OTHER_AUTHORITY))
    exact = AccountTlsRequirement(kind="SPECIFIED", subject="/CN=app")
    wrong = AccountTlsRequirement(kind="SPECIFIED", subject="/CN=other")
    named = {"ssl_ca": str(files[0]), "ssl_verify_identity": False}

    async def outcome(user: str, file: str = "") -> object:
        shown = {"ssl_cert": file, "ssl_key": file} if file else {}
        try:
            return await trio.to_thread.run_sync(lambda: login(server, "SELECT 1", user=user, **named, **shown))
        except pymysql.MySQLError as error:
            return error.args[0]
        except ssl.SSLError as error:
            return error.reason

    async with serving(ssl_context=context, asking_context=asking) as server:
        assert await outcome("repl", others) == [(1,)]
        server.set_users(
            [
                *USERS,
                replace(USERS[1], name="any", require=AccountTlsRequirement(kind="X509")),
                replace(USERS[1], name="exact", require=exact),
                replace(USERS[1], name="wrong", require=wrong),
            ]
        )
        assert await outcome("repl") == [(1,)]
        assert await outcome("repl", others) in {2013, "TLSV1_ALERT_UNKNOWN_CA"}
        assert await outcome("any") == 1045
        assert await outcome("any", ours) == [(1,)]
        assert await outcome("exact", ours) == [(1,)]
        assert await outcome("wrong", ours) == 1045


# Compression -------------------------------------------------------------------------------------

ZLIB, ZSTD = Capability.COMPRESS, Capability.ZSTD_COMPRESSION_ALGORITHM


@pytest.mark.parametrize("wanted", [ZLIB, ZSTD, ZLIB | ZSTD])
@pytest.mark.parametrize("inside_tls", [False, True])
async def test_compressed_protocol_carries_statements_and_binlog_dumps(
    tmp_path: Path, wanted: Capability, inside_tls: bool
) -> None:
    """Behind the login everything travels in frames; the packets in them are what they would be."""
    certificate_file, key_file = certificate(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate_file, key_file)
    events = [b"r" * 40, b"f" * 120, b"e" * 700_000, bytes(PACKET_PAYLOAD_MAX), b"x"]
    async with (
        serving(ssl_context=context, dumper=MemoryDumper(events=events)) as server,
        await connect(server) as client,
    ):
        if inside_tls:
            await client.start_tls(ssl.create_default_context(cafile=str(certificate_file)))
        assert await client.login("repl", PASSWORD, flags=FLAGS | wanted) == OK
        frames = client.start_frames(wanted)
        for _ in range(3):
            assert await client.execute("SET @a = 1") == OK
        assert (await client.execute("SELECT @@nosuch"))[:3] == b"\xff\xa9\x04"
        assert frames.compressed == 0  # too short
        await client.send(dump_gtid(flags=1))
        for event in events:
            assert await client.payload() == b"\0" + event
        assert await client.payload() == bytes.fromhex("fe00000200")
        assert await client.packet() is None
        assert frames.compressed > 60
        assert server.dumper.requests[0].non_blocking


async def test_error_ending_a_compressed_dump_has_the_next_sequence_number() -> None:
    """What the client says meanwhile moves no number; the error carries on those of the dump."""
    async with serving() as server, await connect(server) as client, await replica(server) as other:
        assert await client.login("repl", PASSWORD, flags=FLAGS | ZLIB) == OK
        client.start_frames(ZLIB)
        await client.execute(f"SET @replica_uuid = '{REPLICA}'")
        await begin_dump(client)
        assert isinstance(client.stream, Framed)
        following = client.stream._next
        for _ in range(3):
            await client.stream.send_all(frame_payload_as_packets(b"\x0e", 0)[0])
        client.stream._next = following
        await begin_dump(other)
        assert (await client.error()).code == 1236
        assert await client.packet() is None


@pytest.mark.parametrize("wanted", [ZLIB, ZSTD])
async def test_slow_compressed_client_gets_whole_frames_before_the_final_dump_error(
    wanted: Capability, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A dump that is replaced in the middle of a large buffer ends between two packets."""
    monkeypatch.setattr(streams, "FINISH_SECONDS_MAX", 15.0)  # for a busy machine
    large = MemoryDumper(events=[random.Random(1).randbytes(8 << 20)])
    async with serving(dumper=large) as server, await connect(server) as first, await replica(server) as second:
        assert await first.login("repl", PASSWORD, flags=FLAGS | wanted) == OK
        first.start_frames(wanted)
        await first.execute(f"SET @replica_uuid = '{REPLICA}'")
        await first.send(dump_gtid())
        await until(lambda: len(server.replicas()) == 1)
        await second.send(dump_gtid())
        assert await first.payload() == b"\0" + large.events[0]
        assert (await first.error()).code == 1236


async def test_a_compressed_client_that_stops_reading_cannot_delay_the_end_of_its_dump() -> None:
    """It is given a second, then cut off; others are not held up by it."""
    large = MemoryDumper(events=[random.Random(1).randbytes(8 << 20)] * 4)
    async with serving(dumper=large) as server, await connect(server) as client:
        assert await client.login("repl", PASSWORD, flags=FLAGS | ZLIB) == OK
        client.start_frames(ZLIB)
        await client.send(dump_gtid())
        await until(lambda: len(server.replicas()) == 1)
        async with await replica(server, "root", "") as other:
            assert await other.execute("SET @a = 1") == OK
        await server.stop()

        assert not len(server.connections)


async def test_an_invalid_compressed_frame_gets_one_error() -> None:
    """The connection ends, the others do not."""
    async with serving() as server, await connect(server) as client, await replica(server) as other:
        assert await client.login("repl", PASSWORD, flags=FLAGS | ZSTD) == OK
        raw = client.stream
        await raw.send_all(b"\x03\0\0\0\x20\0\0xyz")
        client.start_frames(ZSTD)._next = 1
        client.reader.expected_sequence = 3
        assert (await client.error()).code == 1835
        assert await client.packet() is None
        assert await other.execute("SET @a = 1") == OK


# Commands --------------------------------------------------------------------------------------


async def test_statement_or_command_error_leaves_the_connection_usable() -> None:
    """Unknown statements and commands are errors; then the next one is answered."""
    async with serving() as server, await replica(server) as client:
        for payload, code in (
            (b"\x03SELECT 1 nonsense here", 1064),
            (b"\x03INSERT INTO t VALUES (1)", 1235),
            (b"\x03SELECT @@nosuch", 1193),
            (b"\x16SELECT '?' LIKE ?", 1235),
            (b"\x16SELEC 1", 1064),
            (b"\x03SELECT ?", 1064),
            (b"\x16SELECT 1 FROM t", 1235),
            (b"\x17\x01\0\0\0\0\x01\0\0\0", 1243),
            (b"\x1a\x01\0\0\0", 1243),
            (b"\x1c\x01\0\0\0\x01\0\0\0", 1047),
            (b"\x02shop", 1044),
        ):
            await client.send(payload)
            assert (await client.error()).code == code
        await client.send(b"\x0e")
        assert await client.payload() == OK
        await client.send(b"\x09")
        assert (await client.payload()).startswith(b"Uptime: ")
        await client.send(b"\x01")
        assert await client.packet() is None


def execute(number: int) -> bytes:
    return b"\x17" + number.to_bytes(4, "little") + b"\0\x01\0\0\0"


async def test_prepared_statement_returns_binary_protocol_rows_until_closed() -> None:
    """As often as it is executed, until it is closed, which nobody answers."""
    async with serving() as server, await replica(server) as client:
        await client.send(b"\x16SELECT 'ab', NULL, 300, -2, NOW(), UNIX_TIMESTAMP()")
        assert await client.payload() == b"\0\x01\0\0\0" + bytes(7)
        await client.send(b"\x16SET @a = 5")
        assert (await client.payload())[1] == 2
        for _ in range(2):
            await client.send(execute(1))
            assert await client.payload() == b"\x06"
            kinds = [(await client.payload())[-6] for _ in range(6)]
            assert kinds == [0xFD, 0x06, 0x08, 0x08, 0x0C, 0x08]
            assert (await client.payload())[:1] == b"\xfe"
            row = await client.payload()
            assert row[:5] == b"\0" + b"\x08" + b"\x02ab"
            assert row[5:21] == (300).to_bytes(8, "little") + b"\xfe" + b"\xff" * 7
            now = datetime.fromtimestamp(int.from_bytes(row[29:], "little"), UTC)
            assert row[21:24] == b"\x07" + now.year.to_bytes(2, "little")
            assert tuple(row[24:29]) == now.timetuple()[1:6]
            assert (await client.payload())[:1] == b"\xfe"
        await client.send(execute(2))
        assert await client.payload() == OK
        await client.send(b"\x1a\x01\0\0\0")
        assert await client.payload() == OK
        await client.send(b"\x19\x01\0\0\0")
        await client.send(execute(1))
        assert (await client.error()).code == 1243
        await client.send(b"\x1f")
        assert await client.payload() == OK
        await client.send(execute(2))
        assert (await client.error()).code == 1243, "a reset forgets them"


@pytest.mark.parametrize(
    ("text", "binary"),
    [
        ("2026-11-21 16:05:09", b"\x07\xea\x07\x0b\x15\x10\x05\x09"),
        ("2026-11-21 16:05:09.25", b"\x0b\xea\x07\x0b\x15\x10\x05\x09" + b"\x90\xd0\x03\0"),
        ("2026-11-21 16:05:09.000", b"\x07\xea\x07\x0b\x15\x10\x05\x09"),
    ],
)
def test_a_binary_datetime_includes_microseconds_only_if_they_are_not_zero(text: str, binary: bytes) -> None:
    """A part of a second is there only where it is not zero."""
    column = Column(name="t", type=ColumnType.DATETIME)
    payloads = ResultSet(columns=[column], rows=[[text]]).encode(deprecate_eof=True, binary=True)

    assert payloads[2] == b"\0\0" + binary


async def test_prepared_statements_per_connection_are_limited() -> None:
    """The number of statements is bounded, and the length of all of them together."""
    statements = PreparedStatements()
    for _ in range(256):
        statements.prepare_statement("SELECT 1")
    with pytest.raises(MySQLError, match="1461"):
        statements.prepare_statement("SELECT 1")
    statements.close(7)
    assert statements.prepare_statement("SELECT 1") == 257
    statements.clear()
    long = f"SELECT '{'x' * 1_500_000}'"
    statements.prepare_statement(long)
    statements.prepare_statement(long)
    with pytest.raises(MySQLError, match="1461"):
        statements.prepare_statement(long)


async def test_ok_packet_warning_count_includes_notes() -> None:
    """So that a prompt says that there are some."""
    async with serving() as server, await replica(server, "root") as client:
        noted = bytes.fromhex("00000002000100")
        assert await client.execute("FLUSH BINARY LOGS") == noted
        assert await client.execute("SET @a = 1") == OK


async def test_dump_and_register_commands_require_the_replication_privilege() -> None:
    """Without the right a dump is 1227 and registering is 1045, as a source answers."""
    register = encode_register_replica(RegisterReplicaCommand(server_id=7, host="h", port=3306, source_id=0))
    async with serving() as server:
        async with await replica(server, "reader") as client:
            await client.send(register)
            assert (await client.error()).code == 1045
            await client.send(dump_gtid())
            assert (await client.error()).code == 1227
            assert await client.packet() is None
        assert server.dumper.requests == []
        async with await replica(server) as client:
            await client.send(register)
            assert await client.payload() == OK


# Dumps -----------------------------------------------------------------------------------------


async def test_the_dump_request_carries_all_the_clients_parameters() -> None:
    """Every fact of the command and of the variables before it arrives at the dumper."""
    executed = GtidSet.parse(f"{UUID}:1-5")
    async with serving() as server, await replica(server) as client:
        await client.execute("SET @master_heartbeat_period= 500000000")
        await client.execute("SET @master_binlog_checksum= @@global.binlog_checksum")
        await begin_dump(client, dump_gtid(executed.encode(), flags=6))
        [request] = server.dumper.requests

    assert request.kind == "gtid"
    assert request.gtid_set == executed
    assert (request.file_name, request.position) == ("", 4)
    assert not request.non_blocking
    assert request.heartbeat_v2_accepted
    assert request.heartbeat_period_s == 0.5
    assert request.checksum == "CRC32"
    assert (request.server_id, request.replica_uuid) == (71, REPLICA)


@pytest.mark.parametrize(("flags", "server_id"), [(1, 71), (0, 0)])
async def test_non_blocking_dump_ends_with_eof_and_closes_the_connection(flags: int, server_id: int) -> None:
    """With the flag, or without a server id: EOF after the last event, then the close."""
    payload = encode_binlog_dump_command(
        BinlogDumpCommand(file="b", position=120, flags=DumpFlag(flags), server_id=server_id)
    )
    async with serving() as server, await replica(server) as client:
        await begin_dump(client, payload)
        assert await client.payload() == bytes.fromhex("fe00000200")
        assert await client.packet() is None
        [request] = server.dumper.requests

    assert (request.kind, request.gtid_set, request.non_blocking) == ("position", None, True)


async def test_heartbeat_v2_dump_flag_is_ignored_for_mariadb_clients() -> None:
    """Its clients do not know the second form of heartbeats, though they set the bit."""
    async with serving() as server, await replica(server, uuid="") as client:
        await client.execute("SET @mariadb_slave_capability=4")
        await begin_dump(client)
        assert not server.dumper.requests[0].heartbeat_v2_accepted


async def test_mariadb_dump_starts_at_the_gtid_position_ignoring_file_and_offset() -> None:
    """File and position of the command do not count beside it; no other form of dump is known."""
    properties = MemorySource(flavor="mariadb", version="10.11.19-MariaDB-log")
    async with serving(properties=properties) as server:
        async with await replica(server, uuid="") as client:
            await client.execute("SET @mariadb_slave_capability=4")
            await client.execute("SET @slave_connect_state='0-1-9,2-1-3'")
            await begin_dump(client, dump_position("mdb-bin.000007", 805))
            request = server.dumper.requests[0]
            assert (request.kind, str(request.gtid_set)) == ("gtid", "0-1-9,2-1-3")
            assert (request.file_name, request.position) == ("", 4)
            assert (request.mariadb_capability, request.wants_annotations) == (4, True)
        async with await replica(server) as client:
            await client.send(dump_gtid())
            assert (await client.error()).code == 1047
            assert request.strict is False
        for statement in ("SET @slave_connect_state='nonsense'", "SET @slave_until_gtid='0-1'"):
            async with await replica(server, uuid="") as client:
                await client.execute("SET @slave_connect_state=''")
                await client.execute(statement)
                await client.send(dump_position())
                assert (await client.error()).code == 1236


def test_greeting_version_has_the_5_5_5_prefix_only_for_mariadb_10() -> None:
    """MariaDB 10 says so itself; from 11 on, and for MySQL, the version stands alone."""
    assert format_handshake_version("10.11.19-MariaDB-log") == "5.5.5-10.11.19-MariaDB-log"
    assert format_handshake_version("11.4.2-MariaDB") == "11.4.2-MariaDB"
    assert format_handshake_version("9.7.4") == "9.7.4"
    # Its clients come without MySQL's plugin, or look for it where it is not.
    assert default_auth_plugin_for("mariadb") == "mysql_native_password"
    assert default_auth_plugin_for("mysql") == "caching_sha2_password"


@pytest.mark.parametrize(
    ("gtid_mode", "payload", "code"),
    [("ON", dump_gtid(b""), 1773), ("ON", dump_gtid(b"xyz"), 1773), ("OFF", dump_gtid(), 1236)],
)
async def test_a_dump_with_an_invalid_or_unusable_gtid_set_is_refused_at_once(
    gtid_mode: str, payload: bytes, code: int
) -> None:
    """A broken GTID set, and any set where there are no GTIDs; then the close."""
    async with serving(properties=MemorySource(gtid_mode=gtid_mode)) as server:
        async with await replica(server) as client:
            await client.send(payload)
            assert (await client.error()).code == code
            assert await client.packet() is None
        assert server.dumper.requests == []
        assert [each.refusal for each in server.connections.pop_replica_disconnects()] == (
            ["other"] if code == 1236 else []
        )


@pytest.mark.parametrize(
    ("failure", "code"), [(DumpRefusedError(1236, "HY000", "gone"), 1236), (RuntimeError("a defect"), 1105)]
)
async def test_a_failed_dump_affects_only_its_replica(failure: Exception, code: int) -> None:
    """The error carries on the packet numbers, the stream closes, others are not touched."""
    async with (
        serving(dumper=MemoryDumper(failure=failure)) as server,
        await replica(server) as other,
        await replica(server) as client,
    ):
        await begin_dump(client)
        error = await client.error()
        assert error.code == code
        assert "defect" not in error.message
        assert await client.packet() is None
        assert await other.execute("SET @a = 1") == OK
        assert [each.refusal for each in server.connections.pop_replica_disconnects()] == [
            "other" if code == 1236 else ""
        ]


async def test_client_disconnect_ends_its_dump_immediately() -> None:
    """It is noticed at once, not at the next event."""
    async with serving() as server:
        async with await replica(server) as client:
            await begin_dump(client)
            assert len(server.replicas()) == 1
        await until(lambda: not len(server.connections))

        assert server.replicas() == []


async def test_commands_during_a_dump_are_ignored() -> None:
    """A ping is not answered and does no harm."""
    async with serving() as server, await replica(server) as client, await replica(server) as other:
        await begin_dump(client)
        await client.stream.send_all(frame_payload_as_packets(b"\x0e", 0)[0] + b"garbage")
        assert await other.execute("SET @a = 1") == OK
        assert len(server.replicas()) == 1
        await client.stream.send_eof()
        assert await client.packet() is None


SAME_REPLICA = (
    "A replica with the same server_uuid/server_id as this replica has connected to the source; the first event '' at "
    "4, the last event read from './binlog.000003' at 700, the last byte read from './binlog.000003' at 700."
)


@pytest.mark.parametrize(
    ("older", "newer", "replaced"),
    [
        ((REPLICA, 71), (REPLICA.upper(), 72), True),
        ((REPLICA, 71), (UUID, 71), False),
        (("", 71), ("", 71), True),
        (("", 71), ("", 72), False),
        (("", 71), (REPLICA, 71), False),
    ],
)
async def test_new_dump_with_the_same_server_uuid_or_server_id_ends_the_older_dump(
    older: tuple[str, int], newer: tuple[str, int], replaced: bool
) -> None:
    """The same UUID, or without any the same server id: at the dump command, with error 1236."""
    async with (
        serving() as server,
        await replica(server, uuid=older[0]) as first,
        await replica(server, uuid=newer[0]) as second,
    ):
        await begin_dump(first, dump_gtid(server_id=older[1]))
        await begin_dump(second, dump_gtid(server_id=newer[1]))
        if replaced:
            error = await first.error()
            assert (error.code, error.message) == (1236, SAME_REPLICA)
            assert await first.packet() is None
        assert len(server.replicas()) == (1 if replaced else 2)


async def test_error_for_a_superseded_dump_names_its_start_file_and_position() -> None:
    """By file and position, as it had asked."""
    async with serving() as server, await replica(server) as first, await replica(server) as second:
        await begin_dump(first, dump_position("binlog.000002", 158))
        await begin_dump(second)
        began = "the first event 'binlog.000002' at 158, the last event read from"
        assert began in (await first.error()).message


async def test_ok_and_eof_status_flags_reflect_autocommit() -> None:
    """In OK, in both EOFs of a result, and in the EOF that ends a dump; a reset turns it on."""
    off, on = bytes(7), OK
    async with serving() as server, await replica(server) as client:
        assert await client.execute("SET AUTOCOMMIT = 0") == off
        assert await client.execute("SELECT 1") == b"\x01"
        assert [await client.payload() for _ in range(4)][1::2] == [b"\xfe\0\0\0\0"] * 2
        assert await client.execute("SET @a = 1") == off
        await client.send(b"\x1f")  # COM_RESET_CONNECTION
        assert await client.payload() == on
        await client.execute("SET AUTOCOMMIT = 0")
        await begin_dump(client, dump_gtid(flags=1))
        assert await client.payload() == b"\xfe\0\0\0\0"


@pytest.mark.parametrize(
    ("has_archive", "code", "message"),
    [
        (False, 1236, "could not find next log; the first event '"),
        (True, 1105, "the log was purged during the dump; try again later"),
    ],
)
async def test_dump_stalled_in_a_purged_binlog_is_ended_with_an_error(
    has_archive: bool, code: int, message: str
) -> None:
    """Where a packet can follow with an error: one at which a replica stops for good only if the file is served no
    more. A dump that goes on finds out by itself, and one that reads from elsewhere keeps no room taken.
    """
    async with serving() as server, await replica(server) as client:
        await begin_dump(client)
        await until(lambda: server.replicas()[0].file == "binlog.000003")
        server.connections.end_dumps_in_purged_files(lambda name: name == "binlog.000003")
        server.connections.end_dumps_in_purged_files(lambda _: False)
        assert len(server.replicas()) == 1
        (connection,) = server.connections
        connection.dump.progress.bytes_sent += 1
        server.connections.end_dumps_in_purged_files(lambda _: False)
        server.connections.end_dumps_in_purged_files(lambda name: name == "binlog.000003")
        assert len(server.replicas()) == 1
        server.properties.is_served_from_archive = has_archive
        connection.dump.progress.needs_no_local_log_file = True
        server.connections.end_dumps_in_purged_files(lambda _: False)
        assert len(server.replicas()) == 1
        connection.dump.progress.needs_no_local_log_file = False
        server.connections.end_dumps_in_purged_files(lambda _: False)
        error = await client.error()
        assert error.code == code
        assert message in error.message
        assert await client.packet() is None


async def test_an_administrator_can_kill_a_dump_but_another_user_cannot() -> None:
    """A killed dump is closed without a word; strangers may not kill, administrators may."""
    async with (
        serving() as server,
        await replica(server) as victim,
        await replica(server, "reader", "") as stranger,
        await replica(server, "root", "") as root,
    ):
        await begin_dump(victim)
        kill = f"KILL {victim.thread_id}"
        assert (await stranger.execute(kill))[:3] == b"\xff\x47\x04"
        assert await root.execute(kill) == OK
        assert await victim.packet() is None
        assert (await root.execute(kill))[:3] == b"\xff\x46\x04"
        assert (await root.execute(f"KILL {root.thread_id}"))[:3] == b"\xff\x25\x05"
        assert server.properties.administration.noted == [(f"{kill} ('repl' from 127.0.0.1)", "")]


async def test_unregistered_dump_client_is_listed_with_port_zero() -> None:
    async with serving() as server, await replica(server) as client:
        await begin_dump(client)
        await until(server.replicas)
        assert [found.port for found in server.replicas()] == [0]


async def test_the_status_shows_the_details_of_an_attached_replica() -> None:
    """Everything the status route and SHOW PROCESSLIST need."""
    register = encode_register_replica(RegisterReplicaCommand(server_id=71, host="rep-host", port=33071, source_id=0))
    async with serving(clock=lambda: 1000.0) as server, await replica(server) as client:
        await client.execute("SET @source_heartbeat_period = 2000000000")
        await client.send(register)
        await client.payload()
        await begin_dump(client)
        await until(lambda: server.replicas()[0].last_gtid)
        [found] = server.replicas()
        [process] = server.connections.processes()

    assert (found.uuid, found.server_id, found.host, found.port) == (REPLICA, 71, "rep-host", 33071)
    assert (found.last_gtid, found.lag_bytes) == (f"{UUID}:28", 74)
    assert (found.lag_seconds, found.lag_transactions) == (60.0, None)
    assert found.bytes_until_cut_off == 5000
    assert (found.connect_time, found.heartbeat_period) == (1000.0, 2.0)
    assert (process.command, process.user) == ("Binlog Dump GTID", "repl")


async def test_semi_sync_is_used_when_the_replica_requests_it_and_the_relay_offers_it() -> None:
    """What a replica acknowledges is shown, in whatever pieces it comes; other words are not."""
    source = MemorySource(semi_sync=True)
    async with serving(properties=source) as server, await replica(server) as client:
        assert (await client.execute("SET @rpl_semi_sync_slave = 1")) == OK
        await begin_dump(client)
        await until(server.replicas)
        ack = build_ack_packet("binlog.000003", (1 << 32) + 7)
        await client.stream.send_all(frame_payload_as_packets(b"\x0e", 0)[0] + ack[:9])
        await client.stream.send_all(ack[9:])
        await until(lambda: server.replicas()[0].acknowledged_file)
        [found] = server.replicas()
        assert found.semi_sync
        assert (found.acknowledged_file, found.acknowledged_position) == ("binlog.000003", (1 << 32) + 7)
        assert server.connections.semi_sync_clients() == 1
        assert server.connections.acknowledged() == {REPLICA: ("binlog.000003", (1 << 32) + 7)}
        left = server.connections.unacknowledged_bytes(REPLICA)
        assert metrics.value("kingbus_replica_unacknowledged_bytes", replica=REPLICA) == left
        # A real source passes over a wrong number, and the dump goes on.
        wrong = bytearray(build_ack_packet("binlog.000008", 4))
        wrong[3] = 9
        await client.stream.send_all(wrong + build_ack_packet("binlog.000004", 4))
        await until(lambda: server.replicas()[0].acknowledged_position == 4)
        assert server.replicas()[0].acknowledged_file == "binlog.000004"
        # What is no packet ends the reading of acknowledgements, not the dump.
        await client.stream.send_all(b"\xff" * 50 + build_ack_packet("binlog.000009", 5))
        await trio.testing.wait_all_tasks_blocked(0.01)
        assert server.replicas()[0].acknowledged_position == 4
    assert server.dumper.requests[0].semi_sync
    assert f'replica="{REPLICA}"' not in metrics.render_prometheus_text().decode()


async def test_semi_sync_replica_metrics_are_tracked_per_channel() -> None:
    """A replica of two channels is there twice by the same uuid: what it has of each is shown, the number is of all
    together, and what ends at one listener ends nothing at the other.
    """
    name, clients = "second", "kingbus_dump_semi_sync_clients"

    def measured() -> tuple[bool, bool]:
        text = metrics.render_prometheus_text().decode()
        return (
            f'kingbus_replica_unacknowledged_bytes{{replica="{REPLICA}"}}' in text,
            f'unacknowledged_bytes{{channel="{name}",replica="{REPLICA}"}}' in text,
        )

    before = metrics.value(clients)
    async with (
        serving(properties=MemorySource(semi_sync=True)) as one,
        serving(properties=MemorySource(semi_sync=True, name=name)) as two,
        await replica(one) as first,
        await replica(two) as second,
    ):
        for client, server in ((first, one), (second, two)):
            assert (await client.execute("SET @rpl_semi_sync_replica = 1")) == OK
            await begin_dump(client)
            await until(server.replicas)
        assert (metrics.value(clients) - before, measured()) == (2, (True, True))
        await first.stream.aclose()
        await until(lambda: not one.replicas())
        assert (metrics.value(clients) - before, measured()) == (1, (False, True))
        await second.stream.aclose()
        await until(lambda: not two.replicas())
        assert (metrics.value(clients) - before, measured()) == (0, (False, False))


async def test_replica_semi_sync_request_is_ignored_when_the_relay_does_not_offer_it() -> None:
    """As with a source without the plugin: the variable may be set, and has no effect."""
    async with serving() as server, await replica(server) as client:
        assert (await client.execute("SET @rpl_semi_sync_replica = 1")) == OK
        await begin_dump(client)
        await until(server.replicas)
        await client.stream.send_all(build_ack_packet("binlog.000003", 7))
        await trio.testing.wait_all_tasks_blocked(0.01)
        [found] = server.replicas()
    assert not found.semi_sync and not found.acknowledged_file


# The listener ----------------------------------------------------------------------------------


async def test_slow_client_gets_whole_packets_before_the_final_dump_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """A dump that is replaced in the middle of a large buffer ends between two packets."""
    monkeypatch.setattr(streams, "FINISH_SECONDS_MAX", 15.0)  # for a busy machine
    large = MemoryDumper(events=[b"x" * (8 << 20)])
    async with serving(dumper=large) as server, await replica(server) as first, await replica(server) as second:
        await first.send(dump_gtid())
        await until(lambda: len(server.replicas()) == 1)
        await second.send(dump_gtid())
        assert await first.payload() == b"\0" + large.events[0]
        assert (await first.error()).code == 1236


async def test_a_client_that_stops_reading_cannot_delay_the_end_of_its_dump(autojump_clock) -> None:
    """It is given a second, then cut off."""
    large = MemoryDumper(events=[b"x" * (8 << 20)] * 4)
    async with serving(dumper=large) as server, await replica(server) as client:
        await client.send(dump_gtid())
        await until(lambda: len(server.replicas()) == 1)
        before = trio.current_time()
        await server.stop()

        assert trio.current_time() - before <= 2
        assert not len(server.connections)


async def test_listener_stop_closes_clients_and_restart_reuses_the_address() -> None:
    """Stopping tells idle clients and closes dumps; it can start again, at the same place."""
    async with serving() as server, await replica(server) as idle, await replica(server) as dumping:
        await begin_dump(dumping)
        address = server.address
        await server.stop()
        assert not server.is_running
        assert (await idle.payload())[:3] == b"\xff\x1d\x04"
        assert await idle.packet() is None
        assert await dumping.packet() is None
        with pytest.raises(OSError, match=r"connect|refused"):
            await trio.open_tcp_stream("127.0.0.1", address.port)
        assert await server.start(address) == address
        assert await trio.to_thread.run_sync(login, server)


async def test_changing_the_listen_address_leaves_connections_open() -> None:
    """Who is connected stays; new clients come to the new place; the old one is closed."""
    async with serving() as server, await replica(server) as client:
        old = server.address
        new = await server.start(Address(host="127.0.0.1", port=0))
        assert new != old
        assert await client.execute("SET @a = 1") == OK
        with pytest.raises(OSError, match=r"connect|refused"):
            await trio.open_tcp_stream("127.0.0.1", old.port)
        await (await connect(server)).stream.aclose()


async def test_moving_the_listener_to_an_address_in_use_fails_and_keeps_the_old_address() -> None:
    """The error names it, and the old place is still served."""
    async with serving() as server:
        [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
        taken = Address(host="127.0.0.1", port=listener.socket.getsockname()[1])
        with pytest.raises(AddressInUseError, match=f"listen on {taken}: address already in use"):
            await server.start(taken)
        await listener.aclose()
        with pytest.raises(ListenError, match=r"listen on 192\.0\.2\.1:1"):
            await server.start(Address(host="192.0.2.1", port=1))

        assert server.is_running
        await (await connect(server)).stream.aclose()


async def test_a_password_change_affects_only_new_logins() -> None:
    """A replica that is attached stays."""
    async with serving() as server, await replica(server) as client:
        await begin_dump(client)
        server.set_users([user_from_stored_record(build_user_record("repl", "other"))])
        async with await connect(server) as late:
            assert (await late.login("repl", PASSWORD))[:3] == b"\xff\x15\x04"
        async with await connect(server) as late:
            assert await late.login("repl", "other") == OK


async def test_kill_with_an_id_from_another_listener_ends_nobody() -> None:
    """go-mysql kills its former connection whenever it reconnects, also at another node or a restarted one."""
    async with serving() as former, await replica(former) as lost:
        kill = f"KILL {lost.thread_id}"
    async with serving() as server, await replica(server) as other, await replica(server) as moved:
        await begin_dump(other)
        assert (await moved.execute(kill))[:3] == b"\xff\x46\x04"
        assert [each.thread_id for each in server.connections] == [other.thread_id, moved.thread_id]
        assert 1 << 30 <= other.thread_id < 1 << 31


async def test_starting_the_listener_fails_if_the_server_task_is_not_running(autojump_clock: object) -> None:
    """Its tasks begin a moment after a channel was added; that is waited for, but not for ever."""
    server = BinlogServer(properties=MemorySource(), dumper=MemoryDumper(), rsa_key=KEY)
    with pytest.raises(ListenError, match="not listening on"):
        await server.start(LOCAL)
    await server.stop()


# Recoveries ------------------------------------------------------------------------------------

END = BinlogStopPosition(ordinal=2, file="binlog.000002", position=181, executed=GtidSet.parse(f"{UUID}:1-9"))


def recovering(name: str = "recovery-1", channel: int = 0) -> RelayUserAccount:
    """A user that sees the log as it was."""
    user = build_user_record(name, PASSWORD)
    user.end.CopyFrom(END.to_record())
    user.channel = channel
    return user_from_stored_record(user)


async def test_recovery_user_sees_the_binlog_only_up_to_the_recovery_end_point() -> None:
    """In answers and in dumps; nobody at the source waits for its acknowledgements."""
    async with serving(properties=MemorySource(semi_sync=True)) as server:
        server.set_users([*USERS, recovering()])
        ask = "SELECT @@global.gtid_executed"
        found = [await trio.to_thread.run_sync(login, server, ask)]
        found.append(await trio.to_thread.run_sync(lambda: login(server, ask, user="recovery-1")))
        assert found == [[(f"{UUID}:1-29",)], [(f"{UUID}:1-9",)]]
        async with await replica(server, "recovery-1") as client:
            assert (await client.execute("SET @rpl_semi_sync_slave = 1")) == OK
            await begin_dump(client)
            (dump,) = server.replicas()
            assert (dump.semi_sync, dump.lag_bytes) == (False, None)
            assert list(server.connections.iter_replica_files()) == []
            connection = next(iter(server.connections))
            assert connection.dump is not None
            connection.dump.progress.state = STATE_ALL_SENT
            assert server.finished_recovery_users == set()
        await until(lambda: server.finished_recovery_users == {"recovery-1"})
    assert [request.end for request in server.dumper.requests] == [END]


async def test_recovery_dump_does_not_disconnect_a_live_replica_with_the_same_server_uuid() -> None:
    """Its uuid may be the same, if its files were copied. Two of its own dumps are one too many."""
    async with serving() as server:
        server.set_users([*USERS, recovering()])
        async with await replica(server) as live, await replica(server, "recovery-1") as restored:
            await begin_dump(live)
            await begin_dump(restored)
            dumps = [each.dump for each in server.connections if each.dump is not None]
            assert [dump.is_replaced_by_newer_dump for dump in dumps] == [False, False]
            async with await replica(server, "recovery-1") as again:
                await begin_dump(again)
                assert (await restored.payload())[0] == 0xFF
                await until(lambda: len(server.replicas()) == 2)


async def test_recovery_user_can_log_in_only_on_its_own_channel() -> None:
    """Also of the default one: the port of another would show other files."""
    async with serving(channel=1) as server:
        server.set_users([recovering(), recovering("recovery-2", channel=1)])
        for user, code in (("recovery-1", 0xFF), ("recovery-2", 0)):
            async with await connect(server) as client:
                assert (await client.login(user, PASSWORD))[0] == code


async def test_briefly_connected_replica_still_counts_for_binlog_retention() -> None:
    """Whoever asks every few seconds learns of replicas that stayed for a moment."""
    async with serving() as server:
        async with await replica(server) as client:
            await begin_dump(client)
            assert list(server.connections.iter_replica_files()) == [(REPLICA, "binlog.000003")]
            assert list(server.connections.iter_replica_hosts()) == [(REPLICA, "127.0.0.1")]
        await until(lambda: not server.replicas())
        assert list(server.connections.iter_replica_files()) == []
        (left,) = server.connections.pop_replica_disconnects()
        assert (left.replica, left.host, left.file) == (REPLICA, "127.0.0.1", "binlog.000003")
        assert not left.refusal
        assert server.connections.pop_replica_disconnects() == []


async def test_non_blocking_dump_client_is_not_tracked_for_binlog_retention() -> None:
    """Like `mysqlbinlog`: no file is kept for it."""
    async with serving() as server:
        async with await replica(server) as client:
            await begin_dump(client, dump_gtid(flags=DumpFlag.NON_BLOCK))
        await until(lambda: not server.replicas())
        assert server.connections.pop_replica_disconnects() == []
