"""Lets the nodes learn from the leader which binlog files the source has closed, before the relay has received them."""

from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from typing import Any, Final

import trio

from kingbus.admin.channels import models
from kingbus.admin.common.operation import ForwardedLeaderOperation
from kingbus.base.errors import KingbusError
from kingbus.base.problems import get_problem_kind
from kingbus.mysql.servers.errors import SourceRefusedError
from kingbus.relay.replicas.dump.closed_files import NewestSourceFile, SourceFile
from kingbus.relay.source.choice.dumps import has_begun_binlog_file
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.rising_names import get_next_file_name

NEWEST_FILE_PATH: Final = "/internal/source/newest-file"
SOURCE_QUERY_SECONDS_MAX: Final = 3.0
REFUSED_LOGIN_PAUSE_SECONDS: Final = 600.0
"""Repeated logins with a wrong password could lock the relay's account."""


class NewestFileReporter:
    """Runs on the leader. It opens at most one extra connection to the source, which concurrent requests share."""

    def __init__(self, *, state: Callable[[], RelayState], receiver: BinlogReceiver, newest: NewestSourceFile) -> None:
        self._state = state
        self._receiver = receiver
        self._newest = newest
        self._lock = trio.Lock()
        self._asked_at = float("-inf")

    @ForwardedLeaderOperation("PUT", NEWEST_FILE_PATH)
    async def exchange(self, request: models.NewestSourceFile) -> dict[str, Any]:
        """Take note of the newest file that a node has heard of, and return the newest that is known."""
        self._newest.note(SourceFile(request.epoch, request.name))
        if request.asks_source:
            moment = trio.current_time()
            with trio.move_on_after(SOURCE_QUERY_SECONDS_MAX), suppress(KingbusError):
                async with self._lock:
                    if self._asked_at < moment:
                        self._asked_at = trio.current_time()
                        await self._ask_source()
        return self._newest.known._asdict()

    async def _ask_source(self) -> None:
        """Find out whether the source has begun the file after the relay's newest.

        A dump shows that, whereas SHOW BINARY LOGS needs a privilege that the relay's account may lack.
        """
        state = self._state()
        config, session = state.source_config, state.source
        if config is None or session is None or not session.member_id or not state.files:
            return
        if any(get_problem_kind(each.code).may_mean_refused_login for each in self._receiver.status().problems):
            return
        following = SourceFile(state.files[-1].epoch, get_next_file_name(state.files[-1].name))
        if following.epoch != session.epoch:
            return
        login = SourceLoginParameters(config=config, address=session.source_address)
        try:
            connection, info = await self._receiver.inquiry.connect_and_query_info(login)
        except SourceRefusedError:
            self._asked_at += REFUSED_LOGIN_PAUSE_SECONDS
            raise
        with closing(connection):
            is_source = info.server_uuid.lower() == session.source_uuid.lower()
            if is_source and await has_begun_binlog_file(connection, following.name):
                self._newest.note(following)


async def exchange_newest_file(
    forward: Callable[[str, str, object], Awaitable[Any]], channel: str, known: SourceFile, asks_source: bool
) -> SourceFile:
    """Tell the leader of the `known` file, and return the newest that it knows. Raises KingbusError."""
    body = {**known._asdict(), "asks_source": asks_source, **({"channel": channel} if channel else {})}
    reply = await forward("PUT", NEWEST_FILE_PATH, body)
    return SourceFile(reply["epoch"], reply["name"])
