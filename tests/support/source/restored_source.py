"""A source that was restored to an earlier state."""

from uuid import UUID

from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.replicas.dump.request import DumpRequest
from tests.support.events import OLD, BinlogFile
from tests.support.source.scripted_source import DDL, SOURCE_UUID, ScriptedSource, source_of

OTHER = "51e89af9-e4f4-11f1-8609-02fc00000001"
ALL = range(1, 6)


def file_of(numbers: range, *, created: int = 1_700_000_000, before: str = "", writer: str = SOURCE_UUID) -> BinlogFile:
    file = BinlogFile("bin.000001", version=OLD, created=created).begin(GtidSet.parse(before) if before else None)
    for number in numbers:
        file.transaction(UUID(writer).bytes, number, DDL)
    return file


def source_with(file: BinlogFile, executed: str, *, writer: str = SOURCE_UUID) -> ScriptedSource:
    """One that answers a dump by set as a real one: with what is not in it."""
    source = source_of(file, executed=f"{writer}:{executed}")
    now_has(source, file, executed, writer=writer)
    return source


def now_has(
    source: ScriptedSource, file: BinlogFile, executed: str, purged: str = "", *, writer: str = SOURCE_UUID
) -> None:
    """From now on it has this file and these transactions."""

    def script(request: DumpRequest) -> list[bytes]:
        if request.kind == "position":
            return list(file.sent_from(request.position))
        sent = list(file.sent_from(4))[:3]
        is_sent = was_sent = True
        for each in file.events[2:]:
            if each.event[4] == EventType.GTID:
                uuid, number = each.event[20:36], int.from_bytes(each.event[36:44], "little")
                is_sent = not request.gtid_set.contains_gtid(uuid, "", number)
            if is_sent and not was_sent:
                sent.append(file.heartbeat(each.start))
            if is_sent:
                sent.append(each.event)
            was_sent = is_sent
        return sent if was_sent else [*sent, file.heartbeat(file.position)]

    source.scripts = [script]
    source.properties.executed = f"{writer}:{executed}"
    source.properties.purged = f"{writer}:{purged}" if purged else ""
