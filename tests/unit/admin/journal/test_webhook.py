"""The webhook of the journal; with a whole cluster it is in tests/integration/monitoring/test_cluster_events.py."""

from unittest.mock import Mock

import pytest
import trio

from kingbus.admin.http.access import AsgiReceive, AsgiScope, AsgiSend
from kingbus.admin.journal import webhook as module
from kingbus.admin.journal.webhook import ClusterEventWebhook
from kingbus.base.inputs.addresses import Address
from kingbus.base.pb.command_pb2 import JournalLine
from kingbus.base.security.secrets import Secret
from kingbus.cluster.node.leadership import LeadershipTracker
from kingbus.relay.state.relay_state import RelayState
from tests.support.admin.http_server import serving
from tests.support.memory_node import eventually


class Leads:
    """The leadership of a node that keeps it."""

    term = 1

    async def wait_ready(self) -> int:
        return self.term

    async def wait_lost(self, _term: int) -> None:
        await trio.sleep_forever()


def webhook(address: Address, token: str, leadership: LeadershipTracker | None = None) -> ClusterEventWebhook:
    """With one line to send."""
    state = RelayState()
    state.journal = (JournalLine(time=10**9, kind="member", subject="n1", state="up"),)
    return ClusterEventWebhook(
        f"http://{address}/hooks/hunter2?key=hunter2",
        token=Secret(token),
        cluster_id="1",
        leadership=leadership or Leads(),
        state=lambda: state,
        clock=lambda: 1000.0,
    )


async def test_a_webhook_token_may_contain_non_ascii_characters() -> None:
    """It is sent as it is in its file. An error here would end the node."""
    tokens: list[bytes] = []

    async def take(scope: AsgiScope, _receive: AsgiReceive, send: AsgiSend) -> None:
        tokens.append(dict(scope["headers"])[b"authorization"])
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body", "body": b""})

    async with serving(app=take) as address, trio.open_nursery() as nursery:
        nursery.start_soon(webhook(address, "Schlüssel").run)
        await eventually(lambda: tokens, "a request")
        nursery.cancel_scope.cancel()
    assert tokens == ["Bearer Schlüssel".encode()]


async def test_webhook_warning_does_not_reveal_the_token() -> None:
    """Everybody who may read the status sees the problem."""
    async with serving() as address, trio.open_nursery() as nursery:
        sending = webhook(address, "ge\x0bheim")
        nursery.start_soon(sending.run)
        await eventually(lambda: list(map(str, sending.problems())), "a warning")
        nursery.cancel_scope.cancel()
    (told,) = map(str, sending.problems())
    assert "unprintable" in told
    assert "heim" not in told


async def refuse(_scope: AsgiScope, _receive: AsgiReceive, send: AsgiSend) -> None:
    await send({"type": "http.response.start", "status": 500, "headers": []})
    await send({"type": "http.response.body", "body": b""})


async def test_webhook_url_path_is_omitted_from_warnings_and_logs(monkeypatch: pytest.MonkeyPatch) -> None:
    """It may be a secret."""
    log = Mock()
    monkeypatch.setattr(module, "_log", log)
    async with serving(app=refuse) as address, trio.open_nursery() as nursery:
        sending = webhook(address, "token")
        nursery.start_soon(sending.run)
        (told,) = await eventually(lambda: list(map(str, sending.problems())), "a warning")
        nursery.cancel_scope.cancel()
    assert told == f"events.webhook: http://{address} does not accept events: status 500"
    assert log.warning.call_args.kwargs == {"url": f"http://{address}", "reason": "status 500"}


async def test_webhook_warning_clears_when_the_node_loses_leadership() -> None:
    """A follower sends nothing, so it would keep the warning for ever."""
    leadership = LeadershipTracker()
    leadership.set(1)
    async with serving(app=refuse) as address, trio.open_nursery() as nursery:
        sending = webhook(address, "token", leadership)
        nursery.start_soon(sending.run)
        await eventually(lambda: list(map(str, sending.problems())), "a warning")
        leadership.set(0)
        await eventually(lambda: not list(map(str, sending.problems())), "the end of the warning")
        nursery.cancel_scope.cancel()
