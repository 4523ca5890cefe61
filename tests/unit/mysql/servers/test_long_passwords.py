"""Passwords as long as a login token, on their way from a file or a request to the server."""

from functools import partial
from pathlib import Path

import pytest
import trio

from kingbus.admin.api import schema
from kingbus.admin.api.errors import BadRequestError
from kingbus.admin.api.validation import validated
from kingbus.admin.channels import models
from kingbus.admin.channels.servers import StartServer
from kingbus.admin.users.models import CaptureOptions
from kingbus.base.inputs.addresses import Address
from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.base.security.login_files import read_login_file
from kingbus.base.security.secrets import ClusterKeyring, Secret, SecretError, read_secret_file, read_token_file
from kingbus.daemon import config
from kingbus.daemon.config.credentials import read_credentials
from kingbus.mysql.servers.client import open_mysql_connection
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import SourceLoginError, SourceRefusedError
from tests.support.password_collector import WAYS, PasswordCollector

LONGEST = "0123456789abcdef" * 1024
TOO_LONG = "is longer than 16384 bytes, the most for a password"


async def log_in(server: PasswordCollector, password: str) -> None:
    await SourceConnection.open(server.address, user="u", password=Secret(password), tls=TlsOptions(), is_trusted=True)


@pytest.mark.parametrize("way", WAYS)
async def test_every_plugin_carries_the_longest_password_over_tls(way: str) -> None:
    with PasswordCollector(way, tls=True) as server, pytest.raises(SourceLoginError):
        await log_in(server, LONGEST)
    assert server.has(LONGEST)


@pytest.mark.parametrize("way", [each for each in WAYS if "sha2" in each])
async def test_password_that_does_not_fit_the_rsa_key_gets_the_advice_to_use_tls(way: str) -> None:
    with PasswordCollector(way) as server:
        with pytest.raises(SourceRefusedError, match="at most 213 bytes") as caught:
            await log_in(server, LONGEST[:214])
        assert "TLS" in caught.value.hint
        with pytest.raises(SourceLoginError):
            await log_in(server, LONGEST[:213])
    assert server.has(LONGEST[:213])


async def test_operators_login_also_names_the_limit_of_the_rsa_key() -> None:
    with PasswordCollector() as server, pytest.raises(SourceRefusedError, match="at most 213 bytes"):
        await trio.to_thread.run_sync(
            partial(
                open_mysql_connection,
                Address.parse(server.address),
                user="u",
                password=Secret(LONGEST),
                is_trusted=True,
                connect_seconds=10,
                read_seconds=10,
                write_seconds=10,
            )
        )


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_password_file_may_hold_the_longest_password_and_no_byte_more(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "password"
    file.write_bytes(f"{LONGEST}\r\nformer: {LONGEST[::-1]}\r\n".encode(encoding))
    assert read_secret_file(file).reveal() == LONGEST
    assert read_login_file(file).former == (LONGEST[::-1],)
    with pytest.raises(SecretError, match="larger than 4096 bytes"):
        read_token_file(file)
    file.write_bytes(f"{LONGEST[1:]}é\n".encode(encoding))
    with pytest.raises(SecretError, match=TOO_LONG):
        read_secret_file(file)


def test_node_refuses_a_variable_with_one_byte_too_many() -> None:
    source = {"addr": "127.0.0.1:3306", "user": "repl"}
    node = config.parse({"name": "n1", "peer-url": "http://127.0.0.1:9590", "data-dir": "/data", "source": source})
    assert read_credentials(node, {"KINGBUS_SOURCE_PASSWORD": LONGEST})[1] == []
    [problem] = read_credentials(node, {"KINGBUS_SOURCE_PASSWORD": LONGEST + "x"})[1]
    assert problem.message == f"KINGBUS_SOURCE_PASSWORD {TOO_LONG}"


@pytest.mark.parametrize(
    ("model", "field"),
    [
        (models.SourceSettings, "mysql_password"),
        (models.SourcePassword, "mysql_password"),
        (models.ChangeSource, "password"),
        (CaptureOptions, "queries_password"),
    ],
)
def test_requests_count_the_bytes_of_a_password(model: type[schema.Body], field: str) -> None:
    rest = {"mysql_addr": "127.0.0.1:3306", "mysql_user": "repl"} if model is models.SourceSettings else {}
    assert getattr(validated(model, {**rest, field: LONGEST}), field) == LONGEST
    for password in (LONGEST + "x", LONGEST[1:] + "é"):
        with pytest.raises(BadRequestError, match=f"^{field} {TOO_LONG}$"):
            validated(model, {**rest, field: password})


def test_the_relays_own_users_keep_their_limit() -> None:
    with pytest.raises(BadRequestError, match="256"):
        validated(StartServer, {"addr": "127.0.0.1:3390", "user": "u", "password": "x" * 257})


@pytest.mark.parametrize("size", [4096, 4097, len(LONGEST)])
def test_a_long_password_can_be_encrypted_and_opened(size: int) -> None:
    key = ClusterKeyring.generate_random_key()
    sealed = key.encrypt_text(LONGEST[:size], "test")
    assert key.open(sealed, "test") == LONGEST[:size]
