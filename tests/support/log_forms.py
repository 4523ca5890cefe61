"""The forms in which a live receiver stores a source's transactions, for drills to draw from."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.installations import MARIADB
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for

AS_THEY_COME = "as they come"
"""A few transactions in each entry."""
LARGE_ENTRIES = "large entries"
"""The receiver catches up afterwards."""
LONG_RUNS = "long runs"
"""Hundreds of entries with one small transaction each, which readers take as spans."""
RUN_TRANSACTIONS = 360

_FORMS = (*[AS_THEY_COME, LARGE_ENTRIES, LONG_RUNS] * 2, LONG_RUNS)


def form_of(seed: int) -> str:
    """The period is prime, so that the form does not go with what else a seed's remainder picks."""
    return _FORMS[seed % len(_FORMS)]


def pace() -> None:
    """Leave the receiver time to store a commit by itself. Asking it would take ten times longer.

    Nothing depends on it: a busy machine only stores fewer entries.
    """
    time.sleep(0.003)


def wait_stored(node: KingbusNode, source: MySQLServer) -> None:
    """Wait until the node has all that the source has."""
    executed = source.gtid_executed()
    wait_for(
        lambda: node.status()["executed_gtid_set"] == executed,
        what=f"{node.name} to have {executed}",
        explain=node.receiver_status,
    )


@contextmanager
def receiver_away(cluster: KingbusCluster, source: MySQLServer) -> Iterator[None]:
    """What the source writes in this context is pulled afterwards, into large entries."""
    cluster.leader().ask("PUT", "/binlog/syncer/stop")
    try:
        yield
    finally:
        is_mariadb = source.installation.name == MARIADB
        cluster.start_receiver(source, flavor="mariadb" if is_mariadb else "mysql")
