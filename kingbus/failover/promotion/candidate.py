"""Keeps the facts about the replica that is being promoted, with few statements at that server.

Also begins a new binlog file there, just before the relay switches to it. A dump by GTIDs makes a server read its
current file from the start, while no server takes writes.
"""

import time
from contextlib import suppress
from dataclasses import replace
from typing import Final

from kingbus.failover.promotion.observations import (
    PromotionObservations,
    PromotionStepKind,
    list_relay_or_source_channels,
)
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look, read_executed_and_purged_gtids
from kingbus.mysql.servers.reader import ServerQueries
from kingbus.mysql.servers.server import AdminServerConnection

_FACTS_VALID_SECONDS: Final = 0.5
_CATCH_UP_SECONDS_MAX: Final = 0.1
_CATCH_UP_POLL_SECONDS: Final = 0.005
SMALL_FILE_BYTES_MAX: Final = 8 << 20
"""A server reads a file of this size about as fast as it begins another."""


def predict_facts(observed: PromotionObservations, done: PromotionStepKind) -> DatabaseServerFacts | None:
    """Return the candidate's facts after a successful step, or None if it must be asked.

    The candidate is always asked before it is made writable, because it is detached first.
    """
    new = observed.new
    if observed.relay.is_changed or new.is_writable or not list_relay_or_source_channels(observed):
        return None
    if done is PromotionStepKind.SEMI_SYNC and new.semi_sync is not None:
        settings = {**new.semi_sync.settings, "enabled": "ON"}
        return replace(new, semi_sync=replace(new.semi_sync, settings=settings))
    return new if done is PromotionStepKind.CHANGE else None


def count_changed_rows(server: AdminServerConnection, facts: DatabaseServerFacts) -> int:
    """Read how many rows the server has changed since its start, including those of open transactions."""
    # MySQL's handler counters include the temporary table of this very statement.
    names = ("Innodb_rows_inserted", "Innodb_rows_updated", "Innodb_rows_deleted")
    if facts.dialect.is_mariadb:
        names = ("Handler_write", "Handler_update", "Handler_delete")
    return sum(int(value) for name in names for value in server.show_global_values(f"STATUS LIKE '{name}'").values())


class CandidateReader:
    """Reads the candidate's facts for each step of a promotion. All methods raise ServerError."""

    def __init__(self, server: AdminServerConnection) -> None:
        self._server = server
        self._valid_until = 0.0

    def read(self, wanted: GtidSet, predicted: DatabaseServerFacts | None, *, waits: bool) -> DatabaseServerFacts:
        """Look at the server, unless `predicted` is recent and has all the `wanted` transactions.

        With `waits`, a running replica gets a moment to apply them. That costs less than having the leader examine a
        replica that lags.
        """
        if predicted is not None and time.monotonic() < self._valid_until and not predicted.missing_gtids(wanted):
            return predicted
        self._valid_until = time.monotonic() + _FACTS_VALID_SECONDS
        facts = look(self._server)
        lags = facts.missing_gtids(wanted)
        if not (waits and lags and any(link.applies for link in facts.links)):
            return facts
        deadline = time.monotonic() + _CATCH_UP_SECONDS_MAX
        while time.monotonic() < deadline:
            executed, _ = read_executed_and_purged_gtids(self._server, facts.dialect)
            if not facts.missing_gtids(wanted, had=executed):
                break
            time.sleep(_CATCH_UP_POLL_SECONDS)
        return look(self._server)


def rotate_large_binlog(candidate: ServerQueries, observed: PromotionObservations) -> None:
    """Close the candidate's binlog file if it is large. A refusal only costs time."""
    new = observed.new
    if new.missing_gtids(new.executed, had=observed.relay.executed):
        # The relay still needs this file or older ones, which a rotation may let expire.
        return
    with suppress(ServerRefusedError):
        status = candidate.ask(new.dialect.binlog_status_statement)
        if status and int(status[0]["Position"]) > SMALL_FILE_BYTES_MAX:
            candidate.ask("FLUSH NO_WRITE_TO_BINLOG BINARY LOGS")
