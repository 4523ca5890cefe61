"""Percona Toolkit's repeated logins are refused at once, and that does not help to guess."""

import pytest
import trio

from kingbus.mysql.protocol.constants import CACHING_SHA2_PASSWORD, MYSQL_NATIVE_PASSWORD, Capability
from kingbus.mysql.protocol.messages import HandshakeResponse, decode_err_packet
from kingbus.relay.replicas.server.binlog_server import BinlogServer
from tests.support.replicas.binlog_server import OK, PASSWORD, connect, serving, until
from tests.support.replicas.raw_client import FLAGS
from tests.support.scrambles import native_scramble, sha2_scramble

TOOL = "/usr/bin/pt-online-schema-change"
GROWING_DELAYS = [0, 0, 0, 0.25, 0.5, 1, 2, 2, 2]
ACCESS_DENIED = 1045


async def attempt(
    server: BinlogServer,
    password: str,
    *,
    user: str = "repl",
    program: str = TOOL,
    pid: int = 7,
    plugin: str = MYSQL_NATIVE_PASSWORD,
) -> tuple[bytes, float]:
    """Send one scramble and hang up. Return the server's answer and its delay on the mock clock."""
    scramble = native_scramble if plugin == MYSQL_NATIVE_PASSWORD else sha2_scramble
    async with await connect(server) as client:
        response = HandshakeResponse(
            capabilities=FLAGS | Capability.CONNECT_ATTRS,
            user=user,
            auth_response=scramble(password.encode(), (await client.greeting()).salt),
            auth_plugin=plugin,
            attributes={"program_name": program, "_pid": str(pid)},
        )
        before = trio.current_time()
        await client._say(response.encode())
        answer = await client.payload()
        delay = round(trio.current_time() - before, 3)
    await until(lambda: not len(server.connections))
    return answer, delay


@pytest.mark.parametrize("plugin", [MYSQL_NATIVE_PASSWORD, CACHING_SHA2_PASSWORD])
@pytest.mark.parametrize("user", ["repl", "nobody"])
async def test_repeated_failed_logins_of_one_tool_do_not_delay_other_clients(
    autojump_clock, user: str, plugin: str
) -> None:
    """The answers are the same whether or not the user exists."""
    async with serving() as server:
        await attempt(server, "wrong", user=user, plugin=plugin)
        for _ in range(10):
            answer, delay = await attempt(server, "wrong", user=user, plugin=plugin)
            assert (decode_err_packet(answer).code, delay) == (ACCESS_DENIED, 0)

        assert await attempt(server, PASSWORD, program="mysqld") == (OK, 0)


async def test_retry_after_a_failed_login_does_not_reveal_whether_the_password_is_right(autojump_clock) -> None:
    async with serving() as server:
        await attempt(server, "wrong")
        assert await attempt(server, PASSWORD) == await attempt(server, "another")


async def test_password_guessing_is_delayed_even_under_a_known_tools_program_name(autojump_clock) -> None:
    """Only a new process has its password checked, and repetitions do not reset the count."""
    async with serving() as server:
        delays = []
        for pid in range(len(GROWING_DELAYS)):
            delays.append((await attempt(server, f"guess {pid}", pid=pid))[1])
            await attempt(server, f"guess {pid}", pid=pid)

        assert delays == GROWING_DELAYS


async def test_mysqld_client_can_retry_with_the_right_password_after_the_login_delay(autojump_clock) -> None:
    async with serving() as server:
        delays = [(await attempt(server, "wrong", program="mysqld"))[1] for _ in GROWING_DELAYS]
        assert delays == GROWING_DELAYS
        assert await attempt(server, PASSWORD, program="mysqld") == (OK, 2)


async def test_restarted_tool_with_the_right_password_logs_in_without_delay(autojump_clock) -> None:
    async with serving() as server:
        await attempt(server, "wrong")
        assert await attempt(server, PASSWORD, pid=8) == (OK, 0)
