"""The poll and the kept connection log in at an address by one rule."""

import pytest
import trio

from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.mysql.servers.errors import (
    SourceLoginError,
    SourcePrivilegeError,
    SourceRefusedError,
    SourceUnreachableError,
)
from kingbus.relay.source.monitor.address import ServerAddressPollState


class Server:
    """Answers logins with `error`, and counts them."""

    def __init__(self, error: Exception | None) -> None:
        self.error, self.logins, self.stored = error, 0, SourceConfig()
        self.monitor = ServerAddressPollState(
            "db:1", stored=lambda: self.stored, changed=lambda: None, refused_seconds=60
        )

    async def _connect(self):
        self.logins += 1
        if self.error is not None:
            raise self.error

    async def connects_within(self, seconds: float) -> bool:
        with trio.move_on_after(seconds) as scope:
            await self.monitor.connect_with_retries(self._connect, retry_seconds=10)
        return not scope.cancelled_caught


@pytest.mark.parametrize("error", [SourceLoginError("denied"), SourceRefusedError("locked")])
async def test_monitor_retries_a_refused_login_only_after_another_login_to_the_source_works(error, autojump_clock):
    server = Server(error)
    assert not await server.connects_within(300)
    assert (server.logins, server.monitor.login_retry_state.refusal) == (1, error)
    server.error = None
    server.monitor.login_retry_state.record_successful_login(trio.current_time(), with_privilege=False)
    assert await server.connects_within(5)


async def test_monitor_does_not_retry_a_refused_source_login_until_the_password_changes(autojump_clock):
    server = Server(None)
    server.monitor.login_retry_state.record_refused_login(SourceLoginError("denied"), trio.current_time())
    assert not await server.connects_within(300)
    assert server.logins == 0
    server.stored = SourceConfig()
    assert await server.connects_within(5)


async def test_a_revoked_privilege_stays_reported_and_does_not_stop_polling(autojump_clock):
    server = Server(None)
    server.monitor.login_retry_state.record_refused_login(SourcePrivilegeError("revoked"), trio.current_time())
    assert await server.connects_within(5)
    assert server.monitor.login_retry_state.build_refused_login_problem("db:1") is not None


async def test_unreachable_server_is_retried_with_exponential_backoff(autojump_clock):
    server = Server(SourceUnreachableError("no answer"))
    assert not await server.connects_within(24)
    assert (server.logins, server.monitor.login_retry_state.refusal) == (5, None)  # at 0, 1, 3, 7, 15 s
