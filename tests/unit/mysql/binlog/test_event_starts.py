"""Finding event starts in a server's dump."""

import pytest

from kingbus.mysql.binlog.event_starts import EventStartScan, Finding, ScannedFile
from tests.support.relay_logs import ROTATE, UUID_A, BinlogFile, Event, build_event, gtids, packets_of

END_OF_LOG = b"\5\0\0\0\xfe\0\0\0\0"


def scan_for(position: int, file: BinlogFile, known: ScannedFile, *, piece: int) -> EventStartScan:
    scan = EventStartScan(known, position)
    rotate = build_event(
        ROTATE, scan.start.to_bytes(8, "little") + file.name.encode(), server_id=1, crc=True, log_pos=0
    )
    events = [Event(data=rotate, start=0), file.events[0], *(e for e in file.events[1:] if e.start >= scan.start)]
    dump = b"".join(packet.data for packet in packets_of(events)) + END_OF_LOG
    for at in range(0, len(dump), piece):
        scan.feed(dump[at : at + piece])
    return scan


@pytest.mark.parametrize("piece", [1, 7, 1000])
def test_each_position_is_judged_however_the_dump_arrives(piece: int) -> None:
    file, known = BinlogFile("binlog.000001", UUID_A, gtids("a:1-2")), ScannedFile()
    file.transaction(3)

    found = [at for at in range(4, file.end + 3) if scan_for(at, file, known, piece=piece).finding is Finding.EVENT]

    assert found == [*(event.start for event in file.events), file.end]
    assert known.previous_gtids == gtids("a:1-2")


def test_a_second_scan_begins_after_the_large_event_that_the_first_has_passed() -> None:
    file, known = BinlogFile("binlog.000001", UUID_A, gtids("")), ScannedFile()
    file.transaction(1, [17 << 20])

    assert scan_for(file.end, file, known, piece=1 << 18).finding is Finding.EVENT
    again = scan_for(file.end - 1, file, known, piece=1 << 18)

    assert (again.start, again.finding) == (file.events[-1].start, Finding.NO_EVENT)


@pytest.mark.parametrize(("code", "finding"), [(1236, Finding.NOT_SHOWN), (1227, Finding.UNKNOWN)])
def test_only_error_1236_says_that_the_server_will_never_show_the_file(code: int, finding: Finding) -> None:
    scan = EventStartScan(ScannedFile(), 4)
    scan.feed(b"\x09\0\0\1\xff" + code.to_bytes(2, "little") + b"#HY000")
    assert scan.finding is finding
