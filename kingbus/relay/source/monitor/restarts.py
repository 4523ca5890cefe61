"""Detects whether the source server has restarted, or been replaced, since the relay last compared its transactions
with the relay's own.

Any node can tell that from its newest binlog file; see `relay.state.processes`.
"""

import time
from dataclasses import dataclass, replace
from typing import Literal, TypeAlias

from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.relay.source.choice.differences import find_missing_gtids
from kingbus.relay.source.choice.history import DivergenceKind, get_divergence_kind
from kingbus.relay.source.choice.inquiry import SourceExaminer
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.state.processes import has_file_written_since

UnverifiedHistoryReason: TypeAlias = Literal["restarted", "stranger", "lacking", "unfit-stranger"]
"""Why the transactions of the server at the source's address have not been compared with the relay's since it started.

`restarted` is the restarted source, and `stranger` is a different server; both have all of the relay's GTIDs, but
perhaps with other content. `lacking` is the restarted source, and `unfit-stranger` a different server, if it lacks some
of the relay's GTIDs.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerProcessIdentity:
    """The identity and start time of the server behind one connection. `started` is by the server's own clock."""

    identity: str
    started: int
    lacks_relay_gtids: bool = False


class SourceRestartDetector:
    """Detects that the database server at the source's address has restarted, or is a different server, since the relay
    last compared its transactions. It works on every node, not only on the leader.
    """

    def __init__(self, inquiry: SourceExaminer) -> None:
        self._inquiry, self._relay, self._records = inquiry, inquiry.relay, inquiry.records

    async def identify_server_process(
        self, login: SourceLoginParameters, connection: SourceConnection
    ) -> ServerProcessIdentity:
        """Return the identity and start time of the server on `connection`. If the server has restarted or been
        replaced since the relay last replicated from it, also check whether it lacks any of the relay's transactions.
        Connection errors are passed on.
        """
        found = ServerProcessIdentity(
            identity=await connection.server_uuid(), started=await connection.query_start_time()
        )
        if self.find_unverified_reason(found) is None:
            return found
        known = self._inquiry.collect_relay_source_state(login)
        _, info = await self._inquiry.ask(login, connection)
        is_lacking = login.config.mode != FILE_POSITION_MODE and bool(find_missing_gtids(known, info))
        return replace(found, identity=info.server_uuid.lower(), lacks_relay_gtids=is_lacking)

    def find_unverified_reason(self, process: ServerProcessIdentity) -> UnverifiedHistoryReason | None:
        """Return why the server's transactions must be compared with the relay's again: it has restarted, or is a
        different server. Return None if the relay has already replicated from this server process, or has no binlog
        files yet.
        """
        state = self._relay.state
        if state.source_config is None or not state.files:
            return None
        chosen = self._records.choice(state.source_config).server_uuid
        is_stranger = chosen not in {"", process.identity}
        if has_file_written_since(state.files, process.started, now=time.time()) and not is_stranger:
            return None
        if process.lacks_relay_gtids or self.has_lost_transactions(process.identity):
            return "unfit-stranger" if is_stranger else "lacking"
        return "stranger" if is_stranger else "restarted"

    def has_lost_transactions(self, identity: str) -> bool:
        """Return whether the Raft log records that the server with this identity has lost or replaced transactions that
        the relay had received.
        """
        differs = self._records.differing().get(identity)
        return differs is not None and get_divergence_kind(differs) != DivergenceKind.WITHOUT_GTIDS
