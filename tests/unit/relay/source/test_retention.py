"""What the relay concludes from the files that its source drops."""

from dataclasses import replace

from kingbus.base.pb.command_pb2 import ReceiverSession
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.server_info import placeholder_source_info
from kingbus.relay.source.monitor.retention import (
    RetentionMeasure,
    WatchedFile,
    find_short_retention_problem,
    get_measure_of,
)

DAY = 86400
INFO = replace(placeholder_source_info("db:3306"), server_uuid="a", host_port_and_datadir="db 3306 /data/")


def closed(at: int) -> WatchedFile:
    return WatchedFile(name="binlog.000001", closed_at=at, gtids=GtidSet())


def purged(count: int, *, every: int, life: int, configured: int = 3 * DAY) -> RetentionMeasure:
    measure = get_measure_of(INFO, None)
    for now in range(every, (count + 1) * every, every):
        measure = measure.at(now, configured).with_drop(replace(closed(now - life), seen_at=now - 10), now)
    return measure


def action(measure: RetentionMeasure) -> str | None:
    source = ReceiverSession(source_address="db:3306", source_version="8.0.39", variables=measure.to_variables())
    found = find_short_retention_problem(source, file_name="binlog.000009", is_relay=False)
    return None if found is None else found.action


def test_only_a_habit_gives_a_measure() -> None:
    assert [purged(count, every=1000, life=900).seconds for count in (1, 2, 3, 9)] == [0, 0, 900, 900]
    assert action(purged(2, every=1000, life=900)) is None
    assert action(purged(3, every=1000, life=900)) == ""


def test_a_nightly_backup_that_flushes_and_purges_gives_none() -> None:
    assert purged(9, every=DAY, life=5).seconds == 0


def test_a_long_measure_overrules_the_variable_without_a_warning() -> None:
    measure = purged(3, every=2 * DAY, life=2 * DAY, configured=30 * DAY)
    assert (measure.seconds, action(measure)) == (2 * DAY, None)


def test_a_file_that_lasts_ends_the_measure() -> None:
    measure = purged(3, every=1000, life=900)
    assert measure.with_kept(closed(3100), 4100, rotated_at=3100).seconds == 900
    assert measure.with_kept(closed(3100), 5100, rotated_at=3100).seconds == 0


def test_a_file_that_went_while_nobody_looked_says_nothing_of_its_life() -> None:
    after_outage = purged(3, every=1000, life=900).with_drop(closed(3100), 3100 + DAY // 2)
    assert (after_outage.seconds, after_outage.after) == (900, 3100 + DAY // 2)
    assert not get_measure_of(INFO, None).with_drop(closed(0), 30 * DAY).drops
    assert get_measure_of(INFO, None).with_drop(closed(0), 5).drops == ((5, 5),)


def test_a_quiet_server_that_expires_late_is_not_trusted_to_do_so_under_load() -> None:
    measure = purged(3, every=2 * DAY, life=2 * DAY, configured=3600)
    assert measure.seconds == 3600
    assert measure.with_kept(closed(6 * DAY), 7 * DAY, rotated_at=7 * DAY).seconds == DAY


def test_raising_a_variable_ends_only_a_measure_that_it_explained() -> None:
    assert purged(3, every=1000, life=900).at(3010, 7 * DAY).seconds == 900
    expired = purged(3, every=1000, life=900, configured=600)
    assert action(expired) == "at the source: SET GLOBAL binlog_expire_logs_seconds = 604800"
    assert expired.at(3010, 7 * DAY).seconds == 0


def test_an_old_file_overrules_a_short_variable_only_after_a_rotation() -> None:
    measure = get_measure_of(INFO, None).at(0, 600)
    assert measure.with_kept(closed(0), 3 * DAY, rotated_at=0).seconds == 0
    assert measure.with_kept(closed(0), 3 * DAY, rotated_at=2 * DAY + 5).seconds == 2 * DAY


def test_a_stored_measure_serves_only_for_its_server() -> None:
    measure = purged(3, every=1000, life=900)
    known = ReceiverSession(variables=measure.to_variables())
    assert get_measure_of(INFO, known) == measure
    for other in (replace(INFO, server_uuid="b"), replace(INFO, host_port_and_datadir="clone 3306 /data/")):
        assert get_measure_of(other, known).to_variables() == {}
