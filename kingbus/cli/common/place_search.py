"""Repeats a request while a relay without GTIDs is looking for its place in a server's binary log."""

import time
from collections.abc import Callable
from typing import Final

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.admin.api.codes import SEARCHING, SOURCE_BEHIND
from kingbus.base.errors import KingbusError
from kingbus.cli.common.any_member import ClusterConnection

LEADERLESS_SECONDS_MAX: Final = 60.0
"""How long a search waits for the next leader, which begins it again."""
_PAUSE_SECONDS: Final = 0.5


class ServerBehindError(KingbusError):
    """The new source has not caught up in time. The relay keeps replicating from its current source."""


def repeat_while_searching[T](
    member: ClusterConnection,
    ask: Callable[[AdminClient, bool], T],
    report: Callable[[str], None],
    *,
    catch_up_seconds: float = 0.0,
) -> T:
    """Return the reply to `ask`, whose second argument says whether it is a repetition.

    A server that is behind gets `catch_up_seconds`. Raises ServerBehindError after those, or AdminApiError.
    """
    began, heard_at, said = time.monotonic(), None, ""
    while True:
        try:
            return ask(member.api, heard_at is not None)
        except AdminApiError as error:
            now = time.monotonic()
            if error.code == SOURCE_BEHIND and 0 < catch_up_seconds <= now - began:
                raise ServerBehindError(f"nothing has changed: {error}", hint=error.hint) from error
            if error.code == SEARCHING or (error.code == SOURCE_BEHIND and catch_up_seconds):
                heard_at = now
            elif not (
                heard_at is not None
                and now - heard_at < LEADERLESS_SECONDS_MAX
                and error.prepare_retry(member.switch_member)
            ):
                raise
            if said != str(error):
                report(said := str(error))
        time.sleep(_PAUSE_SECONDS)
