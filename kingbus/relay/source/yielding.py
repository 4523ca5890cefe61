"""Keeps routine logins out of the last steps of a promotion, for which applications wait."""

from typing import Final

import trio

from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.state.promotion import PROMOTION_SOURCE_SWITCHED

YIELD_SECONDS_MAX: Final = 2.0
_POLL_SECONDS: Final = 0.05


def is_source_being_opened(relay: ChannelBinlogReader) -> bool:
    """Return whether a promotion has switched the source, and has yet to make it writable."""
    choice = relay.state.choice
    return choice is not None and choice.promotion.state == PROMOTION_SOURCE_SWITCHED


async def yield_to_promotion(relay: ChannelBinlogReader) -> None:
    """Wait briefly until the new source is writable. No commit can wait there before that."""
    with trio.move_on_after(YIELD_SECONDS_MAX):
        while is_source_being_opened(relay):  # noqa: ASYNC110 - a follower has no event for it
            await trio.sleep(_POLL_SECONDS)
