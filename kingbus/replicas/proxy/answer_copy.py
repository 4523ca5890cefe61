"""Copies the source's answers to a client in blocks, without parsing their packets.

The copy therefore does not know where an answer ends. That matters only before the relay answers a
command itself, since a client may send a command before it has read the last answer: see `settle`.
"""

import secrets
from collections.abc import Callable
from typing import Final

import trio

from kingbus.mysql.answers import SentinelQuery, seems_to_end_answer
from kingbus.mysql.errors import MySQLError
from kingbus.mysql.raw_result import RawColumn
from kingbus.mysql.result_charsets import Charset
from kingbus.replicas.wire.streams import Stream
from kingbus.servers.errors import SourceUnreachableError
from kingbus.servers.statement_link import BLOCK_BYTES, PassThroughConnection

_UNREAD_ANSWER_SECONDS_MAX: Final = 28800.0
"""How long a client may leave an answer unread before its connection is dropped. The source's
net_write_timeout is the real limit; this one only frees the connection.
"""
_RESULT_BUFFERING_SECONDS: Final = 0.004
"""The pause that lets the blocks of a long result accumulate. Waking for each of the source's
writes would cost more than the copying.
"""


class SourceResponseCopier:
    """Copies the source's responses to a client whose queries are forwarded to the source
    (`--queries-as`). Copying runs from the first forwarded command until `wait_for_all_responses`
    is called.

    The callback `rests` is called whenever the source seems to have answered every command.
    """

    def __init__(
        self, link: PassThroughConnection, client: Stream, rests: Callable[[], None]
    ) -> None:
        self._link = link
        self._client = client
        self._rests = rests
        self._marker: SentinelQuery | None = None
        self._ended = trio.Event()
        self._is_whole = True
        self._is_awaited = False
        # This counts the bytes that were copied to the client since its last command.
        self._copied = 0

    @property
    def is_idle(self) -> bool:
        """Whether the source seems to have answered all commands that were forwarded to it. This is
        a guess, because the copied responses are not parsed.
        """
        return self._is_whole and not self._is_awaited

    @property
    def can_send_error(self) -> bool:
        """Whether an ERR packet can be sent now, because the client waits for the start of an
        answer.

        At any other time the client could take the error's bytes for part of a row.
        """
        return self._is_whole and self._is_awaited

    def expect_answer(self) -> None:
        """Record that the client has sent a command that the source will answer."""
        self._is_awaited, self._copied = True, 0

    async def run(self) -> None:
        """Copy the source's answers to the client.

        Raises SourceUnreachableError, and trio.BrokenResourceError for the client.
        """
        while self._marker is None or not self._marker.answer:
            block = await self._link.receive()
            if self._marker is not None:
                block = self._marker.extract_earlier_responses(block)
            if block:
                await self._send_block_to_client(block)
        self._ended.set()

    async def _send_block_to_client(self, block: bytes) -> None:
        self._is_whole = self._is_awaited = False
        self._copied += len(block)
        with trio.move_on_after(_UNREAD_ANSWER_SECONDS_MAX) as limit:
            await self._client.send_all(block)
        if limit.cancelled_caught:
            raise trio.BrokenResourceError(
                "timed out because the client does not read the result of its query"
            )
        self._is_whole = seems_to_end_answer(block)
        if self.is_idle:
            self._rests()
        elif self._copied > BLOCK_BYTES and len(block) < BLOCK_BYTES:
            await trio.sleep(_RESULT_BUFFERING_SECONDS)

    async def wait_for_all_responses(self) -> Charset:
        """Wait until the source has answered all forwarded commands and the responses have been
        copied to the client, after which `run` returns.

        Return the session's current result character set, which any forwarded statement may have
        changed.
        """
        link, was_idle = self._link, self.is_idle
        if self._marker is None:
            self.expect_answer()
            self._marker = SentinelQuery(secrets.token_hex(16))
            await link.send(self._marker.command)
        with trio.move_on_after(link.seconds if was_idle else _UNREAD_ANSWER_SECONDS_MAX):
            await self._ended.wait()
        if not self._ended.is_set():
            raise link.answer_timeout_error()
        try:
            payloads = await link.read_response_payloads(self._marker.answer)
        except MySQLError as error:
            raise SourceUnreachableError(f"{link.address}: {error}") from error
        return RawColumn.decode(payloads[1]).charset
