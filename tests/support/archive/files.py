"""Builds binlog files, and archives them."""

from kingbus.mysql.binlog.gtid import GtidSet
from tests.support.archived_node import ArchivedNode
from tests.support.relay_logs import UUID_A, BinlogFile, gtids
from tests.support.relay_node import RelayNode


def files_of(count: int, *, transactions: int = 5, size: int = 300, crc: bool = True) -> list[BinlogFile]:
    """So many files, of which all but the last end with a ROTATE."""
    files: list[BinlogFile] = []
    number = 0
    for at in range(1, count + 1):
        before = gtids(f"a:1-{number}") if number else GtidSet()
        file = BinlogFile(f"binlog.{at:06}", UUID_A, before, crc=crc)
        for _ in range(transactions):
            number += 1
            file.transaction(number, (size + number,))
        if at < count:
            file.rotate(f"binlog.{at + 1:06}")
        files.append(file)
    return files


def archived(count: int = 3, **options: object) -> tuple[ArchivedNode, list[BinlogFile]]:
    files = files_of(count)
    node = RelayNode()
    node.hold(*files, size=4)
    return ArchivedNode(node, **options), files  # type: ignore[arg-type]
