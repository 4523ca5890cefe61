"""Copies the source server's responses to a client whose queries the relay forwards, as raw bytes without parsing the
MySQL packets.

The relay therefore does not know exactly where a response ends. Before it answers a command itself, it must call
`wait_for_all_responses`, because a client may send a command before reading the previous response.
"""

import secrets
from collections.abc import Callable
from typing import Final

import trio

from kingbus.mysql.protocol.answers import EndOfResponseMarkerQuery, looks_like_end_of_response
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.mysql.protocol.result_charsets import Charset
from kingbus.mysql.servers.statement_link import SOURCE_READ_BYTES_MAX, PassThroughConnection, SessionEndedError
from kingbus.relay.replicas.wire.streams import Stream

_UNREAD_RESULT_SECONDS_MAX: Final = 28800.0
"""The relay drops a client that leaves a forwarded query's result unread for this many seconds. The source's
net_write_timeout normally ends the query much earlier; this limit only frees the connection.
"""
_RESULT_BUFFERING_SECONDS: Final = 0.004
"""While copying a large query result from the source to a client, the relay pauses this many seconds after a small read
to let more data accumulate. Waking for each of the source's writes would cost more than the copying.
"""


class SourceResponseCopier:
    """Copies the source's responses to a client whose queries are forwarded to the source (`--queries-as`). Copying
    runs from the first forwarded command until `wait_for_all_responses` is called.

    The callback `rests` is called whenever the source seems to have answered every command.
    """

    def __init__(self, link: PassThroughConnection, client: Stream, rests: Callable[[], None]) -> None:
        self._link = link
        self._client = client
        self._rests = rests
        self._marker: EndOfResponseMarkerQuery | None = None
        self._ended = trio.Event()
        self._is_whole = True
        self._is_awaited = False
        # The bytes of the source's response that were copied to the client since the client's last command.
        self._copied = 0

    @property
    def is_idle(self) -> bool:
        """Whether the source seems to have answered all commands that were forwarded to it. This is a guess, because
        the copied responses are not parsed.
        """
        return self._is_whole and not self._is_awaited

    @property
    def can_send_error(self) -> bool:
        """Whether the relay may send the client an ERR packet now, which is so if the client awaits a response of which
        nothing has been sent yet.

        In the middle of a result from the source, the client could mistake the error for row data.
        """
        return self._is_whole and self._is_awaited

    def record_response_expected(self) -> None:
        """Record that the client has sent a command that the source will answer."""
        self._is_awaited, self._copied = True, 0

    async def run(self) -> None:
        """Copy the source's responses to the client until `wait_for_all_responses` ends the copying.

        Raises SourceUnreachableError if the connection to the source fails, and trio.BrokenResourceError if the
        client's connection fails.
        """
        while self._marker is None or not self._marker.answer:
            block = await self._link.receive_response_bytes()
            if self._marker is not None:
                block = self._marker.extract_earlier_responses(block)
            if block:
                await self._send_block_to_client(block)
        self._ended.set()

    async def _send_block_to_client(self, block: bytes) -> None:
        self._is_whole = self._is_awaited = False
        self._copied += len(block)
        with trio.move_on_after(_UNREAD_RESULT_SECONDS_MAX) as limit:
            await self._client.send_all(block)
        if limit.cancelled_caught:
            raise trio.BrokenResourceError("timed out because the client does not read the result of its query")
        self._is_whole = looks_like_end_of_response(block)
        if self.is_idle:
            self._rests()
        elif self._copied > SOURCE_READ_BYTES_MAX and len(block) < SOURCE_READ_BYTES_MAX:
            await trio.sleep(_RESULT_BUFFERING_SECONDS)

    async def wait_for_all_responses(self) -> tuple[Charset, Charset]:
        """Wait until the source has answered all forwarded commands and the responses have been copied to the client,
        after which `run` returns.

        Return the session's character sets for statements and results. Any forwarded statement may change them.
        """
        link, was_idle = self._link, self.is_idle
        if self._marker is None:
            self.record_response_expected()
            self._marker = EndOfResponseMarkerQuery(secrets.token_hex(16))
            await link.send(self._marker.command)
        with trio.move_on_after(link.seconds if was_idle else _UNREAD_RESULT_SECONDS_MAX):
            await self._ended.wait()
        if not self._ended.is_set():
            raise link.build_response_timeout_error()
        try:
            payloads = await link.read_response_payloads(self._marker.answer)
        except MySQLError as error:
            raise SessionEndedError(f"{link.address}: {error}") from error
        return self._marker.decode_charsets(payloads)
