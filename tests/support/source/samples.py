"""Builds the sample of a transaction."""

from uuid import UUID

from kingbus.relay.source.choice.content import ComparableTransactionPrefix
from tests.support.events import MODERN, BinlogFile, query
from tests.support.source.server_info import UUID as SOURCE

OWN = UUID(SOURCE).bytes


def sample(version: str = MODERN, *, number: int = 3, created: int = 1_700_000_000) -> ComparableTransactionPrefix:
    """The GTID event of a transaction as a server of that version writes it."""
    file = BinlogFile("bin.000001", version=version, created=created).begin()
    at = len(file.events)
    file.transaction(OWN, number, [(2, query(b"CREATE TABLE t (a INT)"))])
    return ComparableTransactionPrefix(event=file.events[at].event[:-4])
