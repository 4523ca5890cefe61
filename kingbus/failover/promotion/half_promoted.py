"""Keeps a server that got stuck in its own promotion from holding up that of its successor.

The relay has switched to that server, so its semi-sync is on. Once the relay has left it, it can confirm no commit,
even if a hanging statement makes it writable later.
"""

from collections.abc import Callable
from concurrent.futures import wait
from contextlib import suppress
from functools import partial
from typing import Final

from kingbus.base.background import run_in_daemon_thread
from kingbus.failover.shared.observations import OldSourceReachability, OldSourceState
from kingbus.failover.shared.old_source import OldSourceController
from kingbus.mysql.servers.errors import ServerConnectionLostError
from kingbus.mysql.servers.facts import DatabaseServerFacts

ANSWER_SECONDS_MAX: Final = 3.0


class HalfPromotedSource(OldSourceController):
    """An old source that is asked nothing more once it has hung. It then counts as alive, but out of reach."""

    _has_hung = False

    def fetch_server_state(self, *, candidate: str) -> OldSourceState:
        with suppress(ServerConnectionLostError):
            return self._run_bounded(partial(super().fetch_server_state, candidate=candidate))
        why = f"a statement at {self.address} hangs"
        return OldSourceState(reach=OldSourceReachability.HIDDEN, address=self.address, unreachable_reason=why)

    def try_make_read_only(self, state: DatabaseServerFacts, *, kills: bool) -> str:
        return self._run_bounded(partial(super().try_make_read_only, state, kills=kills))

    def close(self) -> None:
        if not self._has_hung:
            super().close()

    def _probe_server(self) -> OldSourceState:
        return self.fetch_server_state(candidate="") if self._has_hung else super()._probe_server()

    def _run_bounded[T](self, work: Callable[[], T]) -> T:
        """Return the result of `work`, which uses the server. Raises ServerConnectionLostError if it hangs."""
        if not self._has_hung:
            result = run_in_daemon_thread(work)
            if wait([result], timeout=ANSWER_SECONDS_MAX).done:
                return result.result()
            self._has_hung = True
            result.add_done_callback(lambda _: self.server.close())
        raise ServerConnectionLostError(f"a statement at {self.address} hangs")
