"""One connection from greeting to dump, event by event, without any socket."""

import itertools
from hashlib import sha256

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.mysql.protocol import auth
from kingbus.mysql.protocol.commands import (
    BinlogDumpGtidCommand,
    PingCommand,
    QueryCommand,
    QuitCommand,
    encode_binlog_dump_gtid_command,
)
from kingbus.mysql.protocol.compression import ZlibCodec, ZstdCodec
from kingbus.mysql.protocol.constants import Capability, DumpFlag
from kingbus.mysql.protocol.errors import (
    BadHandshakeError,
    MySQLError,
    PacketsOutOfOrderError,
    PacketTooLargeError,
    ProtocolError,
)
from kingbus.mysql.protocol.messages import HandshakeResponse, InitialHandshakePacket, SslRequest
from kingbus.mysql.protocol.resultset import Column, ResultSet
from kingbus.mysql.protocol.server import (
    NEED_DATA,
    PAUSED,
    ConnectionPhase,
    LoginAccepted,
    LoginRefused,
    LoginRequest,
    NoEventReason,
    PasswordCheckRequest,
    SendToClient,
    ServerConnection,
    TlsRequested,
)
from tests.support.mysql.logins import (
    CACHED,
    FLAGS,
    KEY,
    NATIVE,
    PASSWORD,
    SALT,
    SHA2,
    VERIFIER,
    answer,
    connection,
    logged_in,
    login,
    packet,
)
from tests.support.mysql_commands import encode_query
from tests.support.scrambles import encrypt_password, native_scramble, sha2_scramble

KNOWN = auth.LoginAccount(user="repl", password_hashes=VERIFIER)
UNKNOWN = auth.LoginAccount(user="nobody", password_hashes=None)


OK = "00000002000000"


def test_sha2_login_with_a_cached_digest_uses_fast_authentication() -> None:
    """With the digest cached: fast-auth success and OK, numbered on."""
    conn = connection()
    events, sent = login(conn, CACHED, answer(sha2_scramble(PASSWORD, SALT)))

    assert events == [LoginRequest, LoginAccepted]
    assert sent == [bytes.fromhex("02000002" + "0103" + "07000003" + OK)]


def test_sha2_login_without_a_cached_digest_uses_the_rsa_public_key() -> None:
    """Without a cached digest: full authentication, key, encrypted password, OK."""
    conn = connection()
    encrypted = encrypt_password(PASSWORD, SALT, KEY.public_pem)
    events, sent = login(conn, KNOWN, answer(sha2_scramble(PASSWORD, SALT)), b"\x02", encrypted)

    assert events == [LoginRequest, SendToClient, SendToClient, PasswordCheckRequest, LoginAccepted]
    assert sent[0] == bytes.fromhex("020000020104")
    assert sent[1][4:] == b"\x01" + KEY.public_pem
    assert sent[2] == bytes.fromhex("07000006" + OK)


def test_sha2_full_authentication_over_tls_accepts_a_cleartext_password() -> None:
    """Through TLS the password itself is sent, and the key is not."""
    conn = connection(offer_tls=True)
    flags = FLAGS | Capability.SSL
    request = SslRequest(capabilities=flags, max_packet_size=0, charset=255)
    conn.receive_data(packet(request.encode(), 1) + b"\x16\x03\x01")
    assert conn.next_event() == TlsRequested(tls_handshake_prefix=b"\x16\x03\x01")
    assert conn.next_event() is PAUSED
    conn.continue_login_after_tls()
    conn.receive_data(packet(answer(sha2_scramble(PASSWORD, SALT), flags=flags), 2))
    events, sent = login(conn, KNOWN)
    assert events == [LoginRequest, SendToClient]
    conn.receive_data(packet(PASSWORD + b"\0", 4))
    events, sent = login(conn, KNOWN)

    assert events == [PasswordCheckRequest, LoginAccepted]
    assert sent == [bytes.fromhex("07000005" + OK)]


@pytest.mark.parametrize("account", [KNOWN, CACHED, UNKNOWN])
def test_wrong_password_and_unknown_user_get_identical_login_responses(account: auth.LoginAccount) -> None:
    """The dialog does not tell whether a user exists or is cached."""
    conn = connection()
    encrypted = encrypt_password(b"wrong", SALT, KEY.public_pem)
    events, sent = login(conn, account, answer(sha2_scramble(b"wrong", SALT)), b"\x02", encrypted)

    assert events == [LoginRequest, SendToClient, SendToClient, PasswordCheckRequest, LoginRefused]
    assert b"using password: YES" in sent[-1]
    assert conn.phase is ConnectionPhase.CLOSED


def test_an_unknown_user_is_refused_even_if_the_password_check_succeeds() -> None:
    """An account without a verifier lets nobody in, whatever the check said."""
    conn = connection()
    encrypted = encrypt_password(PASSWORD, SALT, KEY.public_pem)
    events, _ = login(conn, UNKNOWN, answer(sha2_scramble(PASSWORD, SALT)), b"\x02", encrypted)

    assert events[-1] is LoginRefused


@pytest.mark.parametrize("account", [CACHED, UNKNOWN])
@pytest.mark.parametrize(
    ("greeted", "payloads"),
    [
        (SHA2, [answer(b"")]),
        (SHA2, [answer(b"\0")]),  # libmysql's: the NUL that ends the password
        (SHA2, [answer(b"", flags=FLAGS & ~Capability.PLUGIN_AUTH)]),
        (SHA2, [answer(b"", NATIVE), b""]),
        (SHA2, [answer(b"", "dialog"), b""]),
        (SHA2, [answer(b"\0", "mysql_clear_password"), b"\0"]),
        (NATIVE, [answer(b"", NATIVE)]),
        (NATIVE, [answer(b"\0")]),
        (NATIVE, [answer(b"", "client_ed25519"), b""]),
    ],
)
def test_a_login_without_a_password_reports_using_password_no_for_every_plugin(
    account: auth.LoginAccount, greeted: str, payloads: list[bytes]
) -> None:
    """The error says that no password was used, to known and unknown users alike."""
    events, sent = login(connection(auth_plugin=greeted), account, *payloads)

    assert events == [LoginRequest, *[SendToClient] * (len(payloads) - 1), LoginRefused]
    assert b"using password: NO" in sent[-1]


def test_connection_attributes_of_64_kib_are_accepted() -> None:
    """As many as a server takes; one that sends more is told so in the packet it waits for."""
    flags = FLAGS | Capability.CONNECT_ATTRS
    scramble = sha2_scramble(PASSWORD, SALT)

    def with_attributes(count: int) -> bytes:
        attributes = {f"_name{number:02}": "v" * 1000 for number in range(count)}
        return HandshakeResponse(
            capabilities=flags, user="repl", auth_response=scramble, auth_plugin=SHA2, attributes=attributes
        ).encode()

    events, _ = login(connection(), CACHED, with_attributes(64))
    assert events == [LoginRequest, LoginAccepted]

    conn = connection()
    conn.receive_data(packet(with_attributes(70), 1))
    with pytest.raises(PacketTooLargeError) as caught:
        conn.next_event()
    assert conn.build_error_response(caught.value)[3] == 2


def test_native_password_client_that_sends_no_scramble_gets_an_auth_switch() -> None:
    """A client that names the native plugin and sends no scramble is asked for one."""
    conn = connection()
    scramble = native_scramble(PASSWORD, SALT)
    events, sent = login(conn, KNOWN, answer(b"", NATIVE), scramble)

    assert events == [LoginRequest, SendToClient, LoginAccepted]
    assert sent[0][4:] == b"\xfe" + NATIVE.encode() + b"\0" + SALT + b"\0"
    assert sent[1] == bytes.fromhex("07000004" + OK)


@pytest.mark.parametrize(("account", "password"), [(KNOWN, b"wrong"), (UNKNOWN, PASSWORD), (UNKNOWN, b"wrong")])
def test_native_password_login_rejects_a_wrong_scramble(account: auth.LoginAccount, password: bytes) -> None:
    """The native plugin lets in only the right password of a known user."""
    scramble = native_scramble(password, SALT)
    events, _ = login(connection(), account, answer(b"", NATIVE), scramble)

    assert events == [LoginRequest, SendToClient, LoginRefused]


@pytest.mark.parametrize("greeted", [SHA2, NATIVE])
@pytest.mark.parametrize("first", [b"", native_scramble(PASSWORD, SALT)])
def test_native_password_login_fails_for_an_account_without_a_native_hash(greeted: str, first: bytes) -> None:
    """A user without the native verifier is asked for the other plugin, and needs to have it."""
    verifier = auth.hash_password_for_storage(PASSWORD, salt=SALT, native=False)
    digest = auth.caching_sha2_fast_auth_digest(PASSWORD)
    account = auth.LoginAccount(user="repl", password_hashes=verifier, cached_fast_auth_digest=digest)
    for scramble, accepted in ((sha2_scramble(PASSWORD, SALT), True), (native_scramble(PASSWORD, SALT), False)):
        conn = connection(auth_plugin=greeted)
        events, sent = login(conn, account, answer(first, NATIVE), scramble)
        assert events == [LoginRequest, SendToClient, LoginAccepted if accepted else SendToClient]
        assert sent[0][4:] == b"\xfe" + SHA2.encode() + b"\0" + SALT + b"\0"


def test_sha2_client_gets_an_auth_switch_when_the_greeting_names_native_password() -> None:
    """MySQL 8 and later in front of a MariaDB: no scramble before the switch."""
    conn = connection(auth_plugin=NATIVE)
    scramble = sha2_scramble(PASSWORD, SALT)
    events, sent = login(conn, CACHED, answer(b"", SHA2), scramble)

    assert events == [LoginRequest, SendToClient, LoginAccepted]
    assert sent[0][4:] == b"\xfe" + SHA2.encode() + b"\0" + SALT + b"\0"


def test_native_password_login_over_tls_lets_the_client_verify_the_certificate() -> None:
    """OK tells it to who logs in by the native plugin through TLS, and to nobody else."""
    request = SslRequest(capabilities=FLAGS | Capability.SSL, max_packet_size=0, charset=255)
    fingerprint = bytes(range(32))
    for plugin, scramble in ((NATIVE, native_scramble(PASSWORD, SALT)), (SHA2, sha2_scramble(PASSWORD, SALT))):
        conn = connection(auth_plugin=plugin, offer_tls=True)
        conn.receive_data(packet(request.encode(), 1))
        conn.next_event()
        conn.continue_login_after_tls(fingerprint)
        conn.receive_data(packet(answer(scramble, plugin), 2))
        conn.next_event()
        conn.authenticate_against_account(CACHED)
        assert isinstance(conn.next_event(), LoginAccepted)
        sent = conn.accept_login()
        digest = sha256(auth.native_password_digest(PASSWORD) + SALT + fingerprint).hexdigest().upper()
        told = b"\x41\x01" + digest.encode()
        assert sent.endswith(bytes.fromhex(OK) + (told if plugin == NATIVE else b""))


def test_native_password_greeting_lets_a_client_log_in_without_an_auth_switch() -> None:
    """Then a client answers with its scramble at once."""
    conn = connection(auth_plugin=NATIVE)
    events, _ = login(conn, KNOWN, answer(native_scramble(PASSWORD, SALT), NATIVE))

    assert events == [LoginRequest, LoginAccepted]


def test_unsupported_auth_plugins_are_switched_to_the_servers_plugin() -> None:
    """A client that begins with a plugin that we lack is asked for the one of the greeting."""
    scramble = sha2_scramble(PASSWORD, SALT)
    events, sent = login(connection(), CACHED, answer(b"xx", "dialog"), scramble)

    assert events == [LoginRequest, SendToClient, LoginAccepted]
    assert sent[0][4:] == b"\xfe" + SHA2.encode() + b"\0" + SALT + b"\0"


def test_clients_without_plugin_auth_log_in_by_native_scramble_or_get_error_1251() -> None:
    """With the native scramble they are let in; without any they get error 1251."""
    flags = FLAGS & ~Capability.PLUGIN_AUTH
    scramble = native_scramble(PASSWORD, SALT)
    events, _ = login(connection(), KNOWN, answer(scramble, flags=flags))
    assert events == [LoginRequest, LoginAccepted]

    conn = connection()
    conn.receive_data(packet(answer(b"x", flags=flags & ~Capability.SECURE_CONNECTION), 1))
    conn.next_event()
    conn.authenticate_against_account(KNOWN)
    event = conn.next_event()
    assert isinstance(event, LoginRefused)
    assert event.error.code == 1251


def test_tls_is_refused_where_it_was_not_offered() -> None:
    """A client that asks for what was not offered gets a bad handshake."""
    request = SslRequest(capabilities=FLAGS | Capability.SSL, max_packet_size=0, charset=255)
    conn = connection()
    conn.receive_data(packet(request.encode(), 1))

    with pytest.raises(BadHandshakeError, match="TLS"):
        conn.next_event()


def test_reprs_of_accounts_and_events_hide_passwords() -> None:
    """Neither events nor accounts show what they carry."""
    shown = repr([PasswordCheckRequest(password=PASSWORD), CACHED, VERIFIER, SendToClient(data=PASSWORD)])

    assert "hunter2" not in shown


def test_protocol_error_sends_one_err_packet_and_closes_the_connection() -> None:
    """Oversize, disorder and garbage: one ERR with its number, then nothing more."""
    cases = [
        (connection(), b"\x01\x10\x01\x01", PacketTooLargeError, 1153),
        (connection(), packet(b"x", 0), PacketsOutOfOrderError, 1156),
        (connection(), packet(b"garbage", 1), BadHandshakeError, 1043),
        (logged_in(), packet(b"\x03SELECT 1", 1), PacketsOutOfOrderError, 1156),
        (logged_in(), packet(b"\xff\xff\xff")[:3] + b"\x01", PacketsOutOfOrderError, 1156),
        (logged_in(), packet(b"\x12\x00"), ProtocolError, 1835),
    ]
    for conn, data, kind, code in cases:
        conn.receive_data(data)
        with pytest.raises(kind) as caught:
            conn.next_event()
        assert caught.value.code == code
        assert conn.next_event() is PAUSED
        sent = conn.build_error_response(caught.value)
        assert sent[4:7] == b"\xff" + code.to_bytes(2, "little")
        assert conn.phase is ConnectionPhase.CLOSED
        assert conn.next_event() is NEED_DATA


def test_command_size_limit_rises_to_16_mib_after_login() -> None:
    """The small limit ends with the login; the large one holds."""
    conn = logged_in()
    conn.receive_data(packet(b"\x03" + b" " * (2**20)))
    assert isinstance(conn.next_event(), QueryCommand)
    conn.build_ok_response()
    conn.receive_data(b"\xff\xff\xff\x00" + bytes(0xFFFFFF) + b"\x02\x00\x00\x01")

    with pytest.raises(PacketTooLargeError):
        conn.next_event()


def test_pipelined_command_waits_until_the_previous_command_is_answered() -> None:
    """A second command waits until the first is answered, and each numbers from 1."""
    conn = logged_in()
    conn.receive_data(packet(b"\x0e") + packet(b"\x01"))

    assert conn.next_event() == PingCommand()
    assert conn.next_event() is PAUSED
    assert conn.build_ok_response() == bytes.fromhex("07000001" + OK)
    assert conn.next_event() == QuitCommand()


def test_connection_stays_open_after_a_command_error() -> None:
    """Only errors outside of commands are the end."""
    conn = logged_in()
    conn.receive_data(packet(b"\x03nonsense"))
    conn.next_event()
    conn.build_error_response(MySQLError(1064, "42000", "You have an error"))

    assert conn.phase is ConnectionPhase.COMMAND


def test_result_set_terminator_follows_the_clients_capability_flags() -> None:
    """DEPRECATE_EOF only if both sides have it; NULL, numbers and text in a row."""
    result = ResultSet(columns=[Column(name="a")], rows=[["x"], [None], [5]])
    modern, old = logged_in(), logged_in(FLAGS & ~Capability.DEPRECATE_EOF)
    ends = []
    for conn in (modern, old):
        conn.receive_data(packet(encode_query("SELECT 1")))
        conn.next_event()
        ends.append(conn.build_result_set_response(result))

    rows = bytes.fromhex("0178"), b"\xfb", b"\x015"
    assert ends[0].startswith(bytes.fromhex("0100000101"))
    assert ends[0].endswith(
        b"".join(packet(row, 3 + i) for i, row in enumerate(rows)) + bytes.fromhex("07000006fe000002000000")
    )
    assert ends[1].endswith(
        bytes.fromhex("05000003fe00000200")
        + b"".join(packet(row, 4 + i) for i, row in enumerate(rows))
        + bytes.fromhex("05000007fe00000200")
    )


def test_client_capabilities_that_the_server_did_not_offer_are_ignored() -> None:
    """Clients set them all the same; what counts is what both sides have."""
    conn = logged_in(FLAGS | Capability.SESSION_TRACK | Capability.LOCAL_FILES)

    assert conn.capabilities == FLAGS
    assert conn.compression() is None


@pytest.mark.parametrize(
    ("flags", "kind"),
    [
        (Capability.COMPRESS, ZlibCodec),
        (Capability.ZSTD_COMPRESSION_ALGORITHM, ZstdCodec),
        (Capability.COMPRESS | Capability.ZSTD_COMPRESSION_ALGORITHM, ZlibCodec),
    ],
)
def test_compression_starts_only_after_login(flags: Capability, kind: type) -> None:
    """The login itself, its last OK included, is as it is without."""
    conn = connection()
    _, sent = login(conn, CACHED, answer(sha2_scramble(PASSWORD, SALT), flags=FLAGS | flags))

    assert sent == [bytes.fromhex("02000002" + "0103" + "07000003" + OK)]
    assert isinstance(conn.compression(), kind)


DUMP = BinlogDumpGtidCommand(file="", position=4, flags=DumpFlag(2), server_id=9, gtid_set=bytes(8))


def dumping() -> ServerConnection:
    conn = logged_in()
    conn.receive_data(packet(encode_binlog_dump_gtid_command(DUMP)))
    command = conn.next_event()
    assert command == DUMP
    conn.begin_dump(command)
    return conn


def test_packet_sequence_numbers_continue_through_a_dump_into_its_final_error() -> None:
    """Over packets sent outside, into the error that ends it."""
    conn = dumping()
    conn.continue_at_sequence_id(256)
    error = conn.build_error_response(MySQLError(1236, "HY000", "gone"))

    assert error[3] == 0
    assert conn.phase is ConnectionPhase.CLOSED


def test_non_blocking_dump_ends_with_an_eof_packet() -> None:
    """The end of a non-blocking dump, five bytes whatever the client's flags."""
    conn = dumping()

    assert conn.build_end_of_dump_packet() == bytes.fromhex("05000001fe00000200")
    assert conn.phase is ConnectionPhase.CLOSED


def test_client_packets_during_a_dump_are_discarded() -> None:
    conn = dumping()
    conn.receive_data(packet(b"\xefone") + packet(b"\xeftwo"))

    assert conn.next_event() is NEED_DATA


def conversation(chunks: list[bytes]) -> list[object]:
    """All events of a connection whose client sends these chunks, whatever is answered."""
    conn, events = connection(), []
    for chunk in chunks:
        conn.receive_data(chunk)
        while True:
            try:
                event = conn.next_event()
            except ProtocolError as error:
                events.append(str(error))
                conn.build_error_response(error)
                return events
            if isinstance(event, NoEventReason):
                break
            events.append(event)
            match event:
                case LoginRequest():
                    conn.authenticate_against_account(CACHED)
                case LoginAccepted():
                    conn.accept_login()
                case LoginRefused() | PasswordCheckRequest():
                    return events
                case SendToClient():
                    pass
                case BinlogDumpGtidCommand():
                    conn.begin_dump(event)
                case _:
                    conn.build_ok_response()
    return events


SCRIPT = (
    packet(answer(b"", NATIVE), 1)
    + packet(native_scramble(PASSWORD, SALT), 3)
    + packet(encode_query("SELECT @@GLOBAL.SERVER_ID"))
    + packet(b"\x0e")
    + packet(encode_binlog_dump_gtid_command(DUMP))
    + packet(b"\xef" + bytes(8) + b"binlog.000001")
)


@given(st.lists(st.integers(0, len(SCRIPT)), max_size=30))
def test_server_protocol_emits_the_same_events_however_the_input_is_split(cuts: list[int]) -> None:
    """A whole conversation in any pieces gives the same events."""
    bounds = sorted({0, len(SCRIPT), *cuts})
    chunks = [SCRIPT[a:b] for a, b in itertools.pairwise(bounds)]

    whole = conversation([SCRIPT])
    assert len(whole) == 6
    assert whole == conversation(chunks)


@settings(max_examples=200)
@given(st.data())
def test_corrupted_client_input_causes_at_most_one_protocol_error(data: st.DataObject) -> None:
    """Bytes changed, cut and added anywhere raise nothing but the protocol's own error."""
    script = bytearray(SCRIPT)
    for _ in range(data.draw(st.integers(1, 4))):
        at = data.draw(st.integers(0, len(script) - 1))
        kind = data.draw(st.integers(0, 2))
        if kind == 0:
            script[at] = data.draw(st.integers(0, 255))
        elif kind == 1:
            script[at:at] = data.draw(st.binary(max_size=9))
        else:
            del script[at : at + data.draw(st.integers(1, 9))]
        if not script:
            break

    conversation([bytes(script)])


@given(st.binary(max_size=80), st.integers(0, 3))
def test_random_client_packets_raise_no_unexpected_exception(payload: bytes, sequence: int) -> None:
    """Well-framed garbage too."""
    conversation([packet(payload, 1) + packet(payload, sequence)])


def test_server_greeting_decodes_to_its_version_thread_id_and_salt() -> None:
    """What the connection greets with decodes to what it was given."""
    arguments = {"server_version": "9.7.4", "thread_id": 7, "salt": SALT, "rsa_key": KEY}
    data = ServerConnection(**arguments).greeting()

    greeting = InitialHandshakePacket.decode(data[4:])
    assert (greeting.server_version, greeting.thread_id) == ("9.7.4", 7)
    assert greeting.salt == SALT
