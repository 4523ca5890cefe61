"""What is shown of a thousand replicas, without asking the log a thousand times."""

from dataclasses import dataclass

from kingbus.relay.replicas.connections import ConnectionRegistry, RunningDump
from kingbus.relay.replicas.dump.request import DumpProgress, DumpRequest
from tests.support.replicas.served_properties import MemorySource

FILES = [(f"binlog.{number:06}", 1000) for number in range(1, 6)]


@dataclass
class CountingSource(MemorySource):
    """Counts how often its files are listed, of which a real one may have thousands."""

    listed: int = 0

    def binlog_files(self) -> list[tuple[str, int]]:
        self.listed += 1
        return self.files


def test_replica_lag_calculation_lists_binlogs_once_per_file_not_per_replica() -> None:
    """Status and metrics are made on the event loop, and the leader's heartbeats wait for them."""
    source = CountingSource(files=FILES)
    registry = ConnectionRegistry(source)
    for number in range(100):
        progress = DumpProgress(file=FILES[2 + number % 3][0], position=number)
        request = DumpRequest(kind="position", server_id=number + 1)
        registry.register_binlog_dump(registry.add("10.0.0.1", 3306), RunningDump(request=request, progress=progress))
    shown = registry.replicas()
    assert [each.lag_bytes for each in shown] == [1000 * (3 - number % 3) - number for number in range(100)]
    assert source.listed == 3
