"""What a change of users means for connections that are open."""

import ssl
import time
from dataclasses import replace
from pathlib import Path

import pytest

from kingbus.base.security.certificate_files import read_certificate_and_key
from kingbus.base.security.requirement import AccountTlsRequirement
from kingbus.base.security.revocations import RevokedClientCertificates
from kingbus.relay.accounts.hosts import parse_account_host
from kingbus.relay.accounts.users import RelayUserAccount, build_user_record, user_from_stored_record
from kingbus.relay.replicas.server.binlog_server import BinlogServer
from tests.support.certificates import certificate
from tests.support.issued import authority_file, issue, issue_to_client
from tests.support.replicas.binlog_server import OK, PASSWORD, USERS, begin_dump, connect, replica, serving
from tests.support.replicas.raw_client import RawClient

REPL, READER, ROOT = USERS
SAME_PASSWORD = user_from_stored_record(build_user_record("reader", PASSWORD, ()))


async def is_closed(client: RawClient) -> bool:
    return await client.packet() is None


async def opened(server: BinlogServer, user: str) -> RawClient:
    client = await connect(server)
    assert await client.login(user, PASSWORD) == OK
    return client


async def test_privilege_changes_apply_from_the_next_statement() -> None:
    """Given and taken, without another login."""
    async with serving() as server, await opened(server, "reader") as client:
        ask = "FLUSH LOGS"
        assert (await client.execute(ask))[:3] == b"\xff\xcb\x04"  # 1227
        server.set_users([replace(READER, rights=frozenset({"operate"}))])
        assert (await client.execute(ask))[0] == 0
        server.set_users([READER])
        assert (await client.execute(ask))[:3] == b"\xff\xcb\x04"


@pytest.mark.parametrize("users", [[], [user_from_stored_record(build_user_record("reader", "other", ()))]])
async def test_a_session_ends_when_its_credentials_are_no_longer_valid(users: list[RelayUserAccount]) -> None:
    """Dropped, or with a password from before: the next statement is the last."""
    async with serving() as server, await opened(server, "reader") as client:
        server.set_users(users)
        refusal = await client.execute("SELECT 1")
        assert refusal[:3] == b"\xff\x15\x04"
        assert b"Access denied for user 'reader'@'127.0.0.1'" in refusal
        assert await is_closed(client)


async def test_setting_the_same_password_again_keeps_existing_sessions_open() -> None:
    """Its salt is new, and that is all that is."""
    async with serving() as server:
        server.set_users([user_from_stored_record(build_user_record("reader", PASSWORD, ()))])
        async with await opened(server, "reader") as client:
            server.set_users([SAME_PASSWORD])
            assert await client.execute("SET @a = 1") == OK


async def test_revoking_replication_ends_a_dump_but_a_password_change_does_not() -> None:
    """Replicas stay attached while their password is changed."""
    async with serving() as server:
        for users, code in (([], 1045), ([replace(REPL, rights=frozenset({"monitor"}))], 1227)):
            server.set_users([REPL])
            async with await replica(server) as client:
                await begin_dump(client)
                server.set_users([user_from_stored_record(build_user_record("repl", "other"))])
                assert len(server.replicas()) == 1
                server.set_users(users)
                assert (await client.error()).code == code
                assert await is_closed(client)


async def test_a_password_change_ends_the_dump_of_an_administrator() -> None:
    async with serving() as server, await replica(server) as client:
        await begin_dump(client)
        server.set_users([user_from_stored_record(build_user_record("repl", "other", ("admin", "replication")))])
        assert (await client.error()).code == 1045


async def test_revoking_a_certificate_ends_the_sessions_that_used_it(tmp_path: Path) -> None:
    """A dump at once, a session at its next statement; and nobody logs in with it any more."""
    authorities = authority_file(tmp_path)
    asking = read_certificate_and_key(*issue(tmp_path)).build_server_tls_context()
    asking.load_verify_locations(authorities)
    asking.verify_mode = ssl.CERT_OPTIONAL
    known = ssl.create_default_context(cafile=authorities)
    file = issue_to_client(tmp_path, "app")
    known.load_cert_chain(file)
    until = read_certificate_and_key(file, file).expires

    async def login(server: BinlogServer, user: str) -> tuple[RawClient, bytes]:
        client = await connect(server)
        await client.start_tls(known)
        return client, await client.login(user, PASSWORD)

    async with serving(ssl_context=asking) as server:
        (dumping, _), (idle, _) = [await login(server, user) for user in ("repl", "reader")]
        await begin_dump(dumping)
        assert [each.tls for each in server.replicas()] == ["TLSv1.3"]
        assert list(server.connections.iter_certificate_expiries()) == [(int(until.timestamp()), "127.0.0.1")]
        server.set_revoked_certificates(RevokedClientCertificates(times={"other": int(time.time())}))
        assert await idle.execute("SET @a = 1") == OK
        server.set_revoked_certificates(RevokedClientCertificates(times={"app": int(time.time())}))
        assert (await dumping.error()).code == 1045
        late, refusal = await login(server, "reader")
        for answer in (refusal, await idle.execute("SET @a = 1")):
            assert answer[:3] == b"\xff\x15\x04"
        for client in (dumping, idle, late):
            async with client:
                assert await is_closed(client)


async def test_the_account_with_the_most_specific_host_applies(tmp_path: Path) -> None:
    """Its password and rights, and what it requires; another host's are no second chance."""
    certificate_file, key_file = certificate(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate_file, key_file)
    loopback = replace(READER, host=parse_account_host("127.0.0.%"), require=AccountTlsRequirement(kind="ANY"))
    users = [
        user_from_stored_record(build_user_record("reader", "other", ())),
        loopback,
        replace(ROOT, name="reader", host=parse_account_host("10.0.0.0/8")),
    ]
    async with serving(ssl_context=context) as server:
        server.set_users(users)
        async with await connect(server) as client:
            await client.start_tls(ssl.create_default_context(cafile=str(certificate_file)))
            assert await client.login("reader", PASSWORD) == OK
            (connection,) = server.connections
            assert connection.account_at_login is not None
            assert connection.account_at_login.key == "reader\x00127.0.0.%"
        for password in (PASSWORD, "other"):
            async with await connect(server) as client:
                assert (await client.login("reader", password))[:3] == b"\xff\x15\x04"
