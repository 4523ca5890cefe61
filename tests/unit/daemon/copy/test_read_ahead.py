"""How many reads a copy keeps in flight, and that their data comes out in order."""

import random

import pytest
import trio
from trio.testing import MockClock

from kingbus.cluster.storage.copy.errors import StaleCopyManifestError, UnusableDonorError
from kingbus.cluster.storage.copy.staging import FileRangeToFetch
from kingbus.daemon.copy import calls
from kingbus.daemon.copy.download import (
    FILE_READ_RPC_SECONDS_MAX,
    IDLE_DONOR_READS_IN_FLIGHT_MIN,
    READS_IN_FLIGHT_MAX,
    UNWRITTEN_CHUNKS_MAX,
    FileRangePrefetcher,
)

CHUNK_BYTES = 100
NEAR, FAR = 0.0005, 0.16


class LinkedFiles:
    """Answers reads of some files after a round trip, and records the reads."""

    def __init__(self, round_trip: float, *, count: int = 1, size: int = 20_000) -> None:
        self.random = random.Random(1)
        self.files = {f"file-{each}": self.random.randbytes(size) for each in range(count)}
        self.round_trip = round_trip
        self.state = calls.BUSY
        self.reply_bytes_max = CHUNK_BYTES
        self.seconds_per_reply = 0.0
        """How long each reply occupies the link."""
        self.asked: list[FileRangeToFetch] = []
        self.in_flight = self.most_in_flight = 0
        self._link = trio.Lock()

    def ranges(self) -> list[FileRangeToFetch]:
        return [FileRangeToFetch(name, 0, len(data)) for name, data in self.files.items()]

    def reader(self, nursery: trio.Nursery) -> FileRangePrefetcher:
        return FileRangePrefetcher(nursery, self.ask, round_trip_seconds=self.round_trip, chunk_bytes=CHUNK_BYTES)

    async def ask(self, part: FileRangeToFetch) -> bytes:
        self.asked.append(part)
        self.in_flight += 1
        self.most_in_flight = max(self.most_in_flight, self.in_flight)
        with trio.fail_after(FILE_READ_RPC_SECONDS_MAX):
            await trio.sleep(self.round_trip * self.random.uniform(1, 1.2))  # replies overtake
            async with self._link:
                await trio.sleep(self.seconds_per_reply)
        self.in_flight -= 1
        if part.name not in self.files:
            raise StaleCopyManifestError(f"the donor no longer has {part.name}")
        length = min(part.length, self.reply_bytes_max)
        return self.state + self.files[part.name][part.offset : part.offset + length]

    async def copy(self) -> dict[str, bytes]:
        """Fetch all files, with a new plan for each file, as a download does."""
        copied, ranges = dict.fromkeys(self.files, b""), self.ranges()
        async with trio.open_nursery() as nursery:
            reads = self.reader(nursery)
            for at, wanted in enumerate(ranges):
                reads.set_ranges_to_fetch(ranges[at : at + 1 + UNWRITTEN_CHUNKS_MAX])
                while len(copied[wanted.name]) < wanted.length:
                    copied[wanted.name] += await reads.wait_for_next_bytes()
        return copied


@pytest.mark.parametrize(
    ("round_trip", "state", "expected"),
    [
        pytest.param(FAR, calls.BUSY, READS_IN_FLIGHT_MAX, id="far, with commits"),
        pytest.param(FAR, calls.QUIET, READS_IN_FLIGHT_MAX, id="far, without commits"),
        pytest.param(0.019, calls.BUSY, 4, id="in the next town, with commits"),
        pytest.param(0.009, calls.BUSY, 1, id="near but loaded, with commits"),
        pytest.param(NEAR, calls.BUSY, 1, id="near, with commits"),
        pytest.param(NEAR, calls.QUIET, IDLE_DONOR_READS_IN_FLIGHT_MIN, id="near, without commits"),
    ],
)
async def test_log_copy_prefetch_depth_depends_on_round_trip_time_and_commit_activity(
    autojump_clock: MockClock, round_trip: float, state: bytes, expected: int
) -> None:
    donor = LinkedFiles(round_trip)
    donor.state = state
    assert await donor.copy() == donor.files
    assert donor.most_in_flight == expected


async def test_small_files_are_fetched_concurrently_with_one_request_each(autojump_clock: MockClock) -> None:
    donor = LinkedFiles(FAR, count=200, size=CHUNK_BYTES - 1)
    assert await donor.copy() == donor.files
    assert donor.most_in_flight == READS_IN_FLIGHT_MAX
    assert len(donor.asked) == len(donor.files)


async def test_files_are_copied_completely_when_the_donor_sends_short_replies(autojump_clock: MockClock) -> None:
    donor = LinkedFiles(FAR, count=3, size=1234)
    donor.reply_bytes_max = 33
    assert await donor.copy() == donor.files


@pytest.mark.parametrize("seconds_per_reply", [0.3, 1.0, 2.4])
async def test_reads_on_a_low_bandwidth_link_do_not_time_out(
    autojump_clock: MockClock, seconds_per_reply: float
) -> None:
    donor = LinkedFiles(FAR)
    donor.seconds_per_reply = seconds_per_reply
    assert await donor.copy() == donor.files


@pytest.mark.parametrize(("state", "allowed"), [(calls.BUSY, 5), (calls.QUIET, READS_IN_FLIGHT_MAX)])
async def test_log_copy_is_throttled_on_a_slow_link_to_protect_semi_sync_commits(
    autojump_clock: MockClock, state: bytes, allowed: int
) -> None:
    donor = LinkedFiles(FAR)
    donor.state, donor.seconds_per_reply = state, 0.13
    assert await donor.copy() == donor.files
    assert allowed - 1 <= donor.most_in_flight <= allowed


async def test_log_copy_prefetch_stops_at_its_buffer_limit_when_the_consumer_stalls(autojump_clock: MockClock) -> None:
    donor = LinkedFiles(FAR)
    async with trio.open_nursery() as nursery:
        reads = donor.reader(nursery)
        reads.set_ranges_to_fetch(donor.ranges())
        taken = len(await reads.wait_for_next_bytes()) // CHUNK_BYTES
    assert len(donor.asked) == taken + UNWRITTEN_CHUNKS_MAX


async def test_replanning_a_file_copy_discards_its_prefetched_data(autojump_clock: MockClock) -> None:
    donor = LinkedFiles(FAR, count=2, size=CHUNK_BYTES)
    async with trio.open_nursery() as nursery:
        reads = donor.reader(nursery)
        for _ in range(2):
            reads.set_ranges_to_fetch(donor.ranges())
            assert await reads.wait_for_next_bytes() == donor.files["file-0"]


async def test_log_copy_prefetch_returns_buffered_data_before_raising_a_later_error(autojump_clock: MockClock) -> None:
    donor = LinkedFiles(FAR, size=CHUNK_BYTES)
    async with trio.open_nursery() as nursery:
        reads = donor.reader(nursery)
        reads.set_ranges_to_fetch([*donor.ranges(), FileRangeToFetch("purged", 0, 1)])
        assert await reads.wait_for_next_bytes() == donor.files["file-0"]
        with pytest.raises(StaleCopyManifestError, match="purged"):
            await reads.wait_for_next_bytes()


async def test_empty_read_reply_during_a_log_copy_raises_an_error_naming_the_file(autojump_clock: MockClock) -> None:
    donor = LinkedFiles(NEAR)
    donor.reply_bytes_max = 0
    async with trio.open_nursery() as nursery:
        reads = donor.reader(nursery)
        reads.set_ranges_to_fetch(donor.ranges())
        with pytest.raises(UnusableDonorError, match="0 bytes of file-0"):
            await reads.wait_for_next_bytes()
