"""Where a new relay begins."""

from dataclasses import replace

import pytest

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.log_heads import Head, PrimaryLog
from kingbus.setup.prepare.start import Start, choose_start, count_bytes_after

UUID = "11111111-1111-1111-1111-111111111111"
NOW, MB = 10_000_000, 1 << 20


def upto(number: int) -> GtidSet:
    return GtidSet.parse(f"{UUID}:1-{number}" if number else "")


def heads(*minutes: int | None) -> list[Head]:
    """Files of 1 MB, oldest first, with ten transactions of that age or with none."""
    found, count = [], 0
    for number, age in enumerate(minutes, 1):
        head = Head(name=f"bin.00000{number}", size=MB, previous=upto(count))
        if age is not None:
            head = replace(head, first_time=NOW - 60 * age, first_gtid=GtidSet.parse(f"{UUID}:{count + 1}"))
            count += 10
        found.append(head)
    return found


def choose(
    files: list[Head], wanted: str = "", *, by_gtid: bool = True, reserve: int = 100 * MB, behind: int = 0
) -> Start:
    facts = DatabaseServerFacts(
        address="db1:3306",
        dialect=ReplicationSqlDialect.from_version_string("8.4.0"),
        uuid=UUID,
        server_id=1,
        executed=upto(10 * sum(each.first_time is not None for each in files)),
    )
    sizes = {each.name: each.size for each in files}
    log = PrimaryLog(facts=facts, files=sizes, heads=reversed(files), clock=NOW, by_gtid=by_gtid)
    return choose_start(wanted, log, reserve, [upto(behind)] if behind else [])


@pytest.mark.parametrize(
    ("ages", "copied"),
    [((300, 200, 70, 30, 1), 3), ((90_000, 80_000, 43_200), 1), ((300, 250, 200, None, None, 5), 4)],
    ids=["busy", "month-old file", "idle"],
)
def test_the_relay_begins_with_the_last_transaction_that_is_an_hour_old(ages: tuple[int, ...], copied: int) -> None:
    found = choose(heads(*ages))
    assert found.value == str(upto(20))
    assert "in bin.000003" in found.text
    assert f"copies up to {copied}MB" in found.text
    assert choose(heads(*ages), by_gtid=False).value == "bin.000003"


def test_a_young_log_is_copied_whole() -> None:
    assert choose(heads(None, 30, 1)).value == "earliest"


def test_the_reserve_limits_the_copy() -> None:
    files = heads(70, 50, 30, 1)
    found = choose(files, reserve=4 * MB)
    assert found.value == str(upto(20))
    assert "no room" in found.text
    assert choose(files, reserve=MB).value == str(upto(30))
    assert choose(files, reserve=MB, by_gtid=False).value == "bin.000004"


def test_files_without_gtids_are_left_out_only_by_gtid() -> None:
    files = heads(None, None, 5)
    files[1] = replace(files[1], first_time=NOW - 600, is_anonymous=True)
    assert choose(files).value == f"{UUID}:1"
    assert choose(files, by_gtid=False).value == "earliest"


@pytest.mark.parametrize(("wanted", "behind", "start"), [("", 5, 5), ("", 25, 10), ("now", 25, 25)])
def test_a_delayed_replica_moves_the_start_back(wanted: str, behind: int, start: int) -> None:
    assert choose(heads(300, 200, 1), wanted, behind=behind).value == str(upto(start))


def test_a_chosen_start_is_kept_and_measured() -> None:
    found = choose(heads(300, 200, 100, 1), str(upto(15)), reserve=3 * MB)
    assert found.value == str(upto(15))
    assert "in bin.000002" in found.text
    assert "may not fit the reserve" in found.text
    assert choose([], "now").value == choose([]).value == "now"


def test_the_rest_is_counted_from_a_position() -> None:
    files = {"a": 100, "b": 50, "c": 7}
    assert [count_bytes_after(files, *each) for each in (("b", 20), ("c", 9), ("d", 4))] == [37, 0, None]
