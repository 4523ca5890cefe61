"""Lets the listeners demand TLS, as the source does, once no reader needs clear text. See
`relay.state.source_variables`.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final

import trio

from kingbus.admin.common.proposals import propose
from kingbus.admin.status import models
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import Command, SourceSettings
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.state.command import MIN_VERSION_FOR_ENCRYPTED_SESSIONS
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.source_variables import SECURE_TRANSPORT_KEY, SecureTransport, get_secure_transport

_log = get_logger("admin")

LOOK_SECONDS: Final = 10.0
QUIET_LOOKS: Final = 7
"""So many looks in a row must find no reason to wait. A replica tries to connect once a minute by default."""


def may_need_clear_text(status: models.ClusterStatusData, channel: str) -> bool:
    """Tell whether a reader uses clear text, or may: one that is away, or one of a silent or older member."""
    return (
        any(e.problem or (e.log_version or 0) < MIN_VERSION_FOR_ENCRYPTED_SESSIONS for e in status.members)
        or any(each.channel == channel and not each.tls for each in status.replicas)
        or any(each.channel == channel for each in status.away)
    )


async def end_postponements(
    node: RaftDriver,
    states: Callable[[], Mapping[str, RelayState]],
    ask: Callable[[], Awaitable[models.ClusterStatusData]],
) -> None:
    """Keep looking, while this node leads. `states` gives the channels by name, and "" also has the members."""
    quiet: dict[str, int] = {}
    while True:
        await trio.sleep(LOOK_SECONDS)
        names = _list_postponed(states().items()) if node.leadership.is_ready else []
        status = await ask() if names else None
        quiet = {name: quiet.get(name, 0) + 1 for name in names if status and not may_need_clear_text(status, name)}
        for name in _list_postponed(states().items()):
            state = states().get(name)
            if quiet.get(name, 0) >= QUIET_LOOKS and state and state.source and state.session:
                settings = SourceSettings(
                    channel=state.channel,
                    session=state.session,
                    variables={**state.source.variables, SECURE_TRANSPORT_KEY: SecureTransport.ON.value},
                    gtid_mode=state.source.gtid_mode,
                )
                await propose(node, states()[""], Command(source_settings=settings))
                _log.info("no reader uses clear text, so the listeners demand TLS as the source does", channel=name)


def _list_postponed(states: Iterable[tuple[str, RelayState]]) -> list[str]:
    return [name for name, state in states if get_secure_transport(state.source) == SecureTransport.POSTPONED]
