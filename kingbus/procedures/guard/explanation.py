"""Tells the leader why a guard has chosen its candidate, without delaying the promotion."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.admin.api.codes import NO_SUCH_OPERATION
from kingbus.api_types import ExplainChoice
from kingbus.procedures.member import Member

REPEAT_SECONDS: Final = 1.0
ANSWER_SECONDS_MAX: Final = 30.0
"""This is long, because after a timeout the client that the promotion shares may change members."""


@contextmanager
def explaining(member: Member, channel: str, body: ExplainChoice) -> Iterator[None]:
    """Send the reasons from a thread, every second while the block runs and once after it.

    The repetition is for a new leader, in case the last one has died before it wrote the journal.
    """
    ended = threading.Event()

    def repeat() -> None:
        while _send(member, channel, body):
            if ended.wait(REPEAT_SECONDS):
                _send(member, channel, body)
                return

    threading.Thread(target=repeat, daemon=True).start()
    try:
        yield
    finally:
        ended.set()


def _send(member: Member, channel: str, body: ExplainChoice) -> bool:
    """Send the reasons once. Return false if the member or the leader is too old for them."""
    try:
        member.api.post_binlog_syncer_guard_reasons(
            body, channel=channel, seconds=ANSWER_SECONDS_MAX
        )
    except AdminApiError as error:
        return error.status != HTTPStatus.NOT_FOUND and error.code != NO_SUCH_OPERATION
    return True
