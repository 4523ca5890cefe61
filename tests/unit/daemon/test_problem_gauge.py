"""A disk that stalls neither holds up the status nor leaves the metric green."""

from types import SimpleNamespace

import trio

from kingbus.admin.status.backlogs import BacklogMeter
from kingbus.base import metrics
from kingbus.daemon.gauges import HEALTH_RESULT_STALE_SECONDS, HealthMetricsExporter


class StalledDisk:
    """Its reads cannot be cancelled, like those in a thread."""

    def __init__(self):
        self.works = trio.Event()

    async def read(self, *_):
        with trio.CancelScope(shield=True):
            await self.works.wait()
        return []


async def test_stale_health_check_result_is_exported_as_a_problem_metric(autojump_clock):
    disk = StalledDisk()

    async def examine():
        report = {"cluster": [], "source": {"error": "no leader answers"}, "named_sources": {}}
        return SimpleNamespace(findings=await disk.read(), report=report)

    async def scraped():
        await gauge.refresh()
        return sum(sample.value for each in metrics.PROBLEM_COUNT.collect() for sample in each.samples)

    metrics.PROBLEM_COUNT.clear()
    metrics.STATUS_SUMMARY_SEVERITY.labels("", "commits", "safe").set(0)
    gauge = HealthMetricsExporter(SimpleNamespace(examine=examine))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(gauge.run)
        counts = [await scraped()]
        autojump_clock.jump(HEALTH_RESULT_STALE_SECONDS)
        counts.append(await scraped())
        assert not [sample for each in metrics.STATUS_SUMMARY_SEVERITY.collect() for sample in each.samples]
        disk.works.set()
        counts.append(await scraped())
        nursery.cancel_scope.cancel()
    assert counts == [0, 1, 0]


async def test_backlog_is_reported_as_unknown_when_the_disk_read_times_out(autojump_clock):
    disk = StalledDisk()
    state = SimpleNamespace(visible=SimpleNamespace(index=9))
    log = SimpleNamespace(state=state, guard_long_read=trio.CancelScope, read_rows=disk.read)
    backlogs = BacklogMeter(
        node=SimpleNamespace(status=lambda: SimpleNamespace(leader_id=1, member_id=1)),
        transport=None,
        channels=lambda: {"": SimpleNamespace(relay=log)},
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(backlogs.run)
        stalled = [await backlogs.measure_backlogs_after([3]), await backlogs.measure_backlogs_after([3])]
        disk.works.set()
        found = await backlogs.measure_backlogs_after([3])
        nursery.cancel_scope.cancel()
    assert stalled == [None, None]
    assert list(found) == [3]
