"""A member takes a donor's files: it keeps what it promised, and fetches only what it lacks."""

import random
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from kingbus.cluster.storage.at_rest import PLAIN_LOG_ENCODING
from kingbus.cluster.storage.copy.errors import DamagedCopyError, StaleCopyManifestError, UnusableDonorError
from kingbus.cluster.storage.copy.install import install_copied_files
from kingbus.cluster.storage.copy.offer import CopyManifest, OfferedDatabaseFile
from kingbus.cluster.storage.copy.staging import Staging
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.errors import CorruptRecordError, DamagedDatabaseError
from kingbus.cluster.storage.live_repair import repair_segment_from_peer
from kingbus.cluster.storage.log import RaftLogWriteRequest
from kingbus.cluster.storage.repair import repair_stopped_node_log
from kingbus.cluster.storage.state_store import StateDatabaseWrite
from kingbus.cluster.storage.verify import verify_raft_log_records
from kingbus.raft.types import Entry, HardState
from tests.damage.copying import CHUNK_BYTES, FORMS, TRIALS, Members, Running, after_reads, fetch, running
from tests.damage.history import made
from tests.damage.member import IDENTITY, Machine
from tests.damage.run import Matrix


@pytest.fixture(scope="module", params=FORMS)
def members(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Members:
    return Members(tmp_path_factory.mktemp("members"), made(), request.param)


@pytest.mark.parametrize("trial", TRIALS)
def test_member_recovers_from_faults_injected_while_copying_the_raft_log_from_a_peer(
    members: Members, trial: Callable[..., None]
) -> None:
    matrix = Matrix()
    trial(matrix, members, seed=len(members.form), every=37 if trial is not TRIALS[1] else 11)

    assert matrix.failures == []
    assert matrix.counts


def test_log_copy_fetches_only_the_data_that_the_new_member_lacks(members: Members) -> None:
    with running(members.clone("donor")) as node, node.offer() as donor:
        new, away, no_index = (fetch(members.clone(n), donor) for n in ("new", "away", "no index"))

    assert new > away > no_index == 0


def test_log_copy_prefetches_files_in_the_order_they_are_read(members: Members) -> None:
    machine = members.clone("new")
    with (
        running(members.clone("donor")) as node,
        node.offer() as donor,
        running(machine) as new,
        closing(Staging(machine.path, donor.offer, new.log)) as staging,
    ):
        announced = [staging.next_range_to_fetch(), *staging.list_files_to_prefetch(1000)]
        assert staging.list_files_to_prefetch(2) == announced[1:3]
        fetched = []
        while (wanted := staging.next_range_to_fetch()) is not None:
            fetched.append(wanted)
            staging.write(wanted.name, 0, donor.read_file_range(wanted.name, 0, wanted.length))

    assert fetched == [each for each in announced if each and each.length]


@pytest.mark.parametrize("second", ["donor", "other"])
def test_interrupted_raft_log_copy_from_a_peer_resumes(members: Members, second: str) -> None:
    """With the same donor at the next byte, with another one at the next segment."""
    machine = members.clone("new")
    with running(members.clone("donor")) as node, node.offer() as donor:
        whole = [each.size for each in donor.offer.segments[:2]]
        reads = sum(-(-size // CHUNK_BYTES) for size in whole) + 1
        with pytest.raises(StaleCopyManifestError):
            fetch(machine, donor, before_read=after_reads(reads, donor.close))
    with DataDirectory.open_existing(machine.path) as directory, pytest.raises(StaleCopyManifestError):
        install_copied_files(directory, donor.offer)

    with running(members.clone(second)) as node, node.offer() as donor:
        saved = sum(each.size for each in donor.offer.segments) - fetch(machine, donor)

    assert saved == sum(whole) + CHUNK_BYTES if second == "donor" else saved > 0
    assert members.judge("new", machine).outcome == "up"


def test_purge_on_the_donor_does_not_corrupt_a_running_log_copy(members: Members) -> None:
    machine = members.clone("new")
    with running(members.clone("donor")) as node, node.offer() as donor:
        held, second = donor.deleted_open_file_bytes(), donor.offer.segments[1].first_index
        fetch(machine, donor, before_read=after_reads(1, lambda: node.log.truncate_before(second)))

        assert donor.deleted_open_file_bytes() == held
    assert members.judge("new", machine).outcome == "up"


def test_member_created_by_log_copy_can_compress_its_log_and_act_as_a_donor(members: Members) -> None:
    first, second = members.clone("away"), members.clone("new")
    with running(members.clone("donor")) as node, node.offer() as donor:
        fetch(first, donor)
    with running(first) as node:
        node.pack()
        with node.offer() as donor:
            assert members.finish("new", second, donor).outcome == "up"
    assert members.judge("away", first).outcome == "up"


def test_log_copy_refuses_malformed_oversized_or_wrong_cluster_file_lists_from_a_peer(members: Members) -> None:
    with running(members.clone("donor")) as node, node.offer() as donor:
        offer = donor.offer
    key_id = "11" * 8 if FORMS[members.form] is PLAIN_LOG_ENCODING else ""
    pieces = tuple(replace(p, header=replace(p.header, key_id=key_id)) for p in offer.segments)
    stray = replace(offer, index_files=(OfferedDatabaseFile(name="../FORMAT", size=1, digest=""),))
    for data in (stray.encode(), offer.encode()[:50]):
        with pytest.raises(UnusableDonorError, match="cannot be read"):
            CopyManifest.decode(data)

    with running(members.clone("away")) as own:
        with pytest.raises(UnusableDonorError, match="another cluster"):
            Staging(own.path, replace(offer, cluster_id=7), own.log)
        with pytest.raises(UnusableDonorError, match=r"unknown cluster key|plain segments"):
            Staging(own.path, replace(offer, segments=pieces), own.log)
        own.log.reserve_bytes = offer.total_bytes + 3 * own.log.segment_bytes
        with closing(Staging(own.path, offer, own.log)) as staging:
            assert staging.needs_trim
        own.log.reserve_bytes = offer.total_bytes // 2
        with pytest.raises(UnusableDonorError, match="the reserve is"):
            Staging(own.path, offer, own.log)


def flip(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)


@pytest.mark.parametrize(
    ("pattern", "offset", "error"),
    [("log/0*.segment", 3000, CorruptRecordError), ("state/*.sst", 10, DamagedDatabaseError)],
)
def test_donor_rechecks_its_log_when_the_receiving_member_reports_corruption(
    members: Members, pattern: str, offset: int, error: type[Exception]
) -> None:
    with running(members.clone("donor")) as node, node.offer() as donor:
        paths = sorted(node.path.glob(pattern))
        flip(paths[len(paths) // 2], offset)
        with pytest.raises(DamagedCopyError) as found:
            fetch(members.clone("new"), donor)
        with pytest.raises(error):
            donor.check_reported_damage(found.value.index)


def test_corrupt_segments_from_a_log_copy_can_be_repaired_from_a_peer(members: Members) -> None:
    machine = members.clone("new")
    with running(members.clone("donor")) as node:
        with node.offer() as donor:
            fetch(machine, donor)
        paths = sorted(machine.path.glob("log/0*.segment"))
        for path in paths[1:-1]:
            flip(path, path.stat().st_size // 2)
        flip(paths[0], 40)

        def from_peer(lo: int, hi: int) -> list[Entry]:
            return node.log.read(lo, min(hi, node.log.last_index() + 1), 1 << 20)

        assert list(repair_stopped_node_log(machine.path / "log", from_peer, keys=node.log.keys))
    assert members.judge("new", machine).outcome == "up"


def rewrite(node: Running, peer: Running, number: int) -> None:
    """Lose the records of a closed segment, and repair it."""
    segment = node.log.list_closed_segments()[number][0]
    with segment.path.open("r+b") as file:
        file.truncate(segment.header.size)
    repair_segment_from_peer(node.log, segment, lambda lo, hi: peer.log.read(lo, hi, 1 << 20), len)


def test_log_copy_fails_on_a_corrupt_last_byte_in_a_previously_repaired_segment(members: Members) -> None:
    with running(members.clone("donor")) as node, running(members.clone("other")) as peer:
        rewrite(node, peer, 1)
        with node.offer() as donor:
            piece, after = donor.offer.segments[1:3]
            flip(node.log.directory / piece.name, after.header.previous_end - 1)
            with pytest.raises(DamagedCopyError):
                fetch(members.clone("new"), donor)


def test_interrupted_log_copy_fetches_purged_entries_from_a_second_donor(members: Members) -> None:
    machine = members.clone("new")
    with running(members.clone("donor")) as node, running(members.clone("other")) as peer:
        node.log.truncate_before(node.log.list_closed_segments()[1][1] - 1)
        rewrite(node, peer, 0)
        with node.offer() as donor, pytest.raises(StaleCopyManifestError):
            fetch(machine, donor, before_read=after_reads(5, donor.close))
        with peer.offer() as donor:
            assert members.finish("new", machine, donor).outcome == "up"


def test_startup_reports_corruption_if_a_copied_log_lacks_its_last_segment(members: Members) -> None:
    machine = members.clone("new")
    with running(members.clone("donor")) as node, node.offer() as donor:
        fetch(machine, donor)
    max(machine.path.glob("log/0*.segment")).unlink()

    with pytest.raises(CorruptRecordError, match="after it is missing"), running(machine):
        pass


def grow(node: Running, entries: list[Entry], last: int, rng: random.Random) -> None:
    """Write and apply up to `last`, in writes that replace some entries of the one before."""
    while (applied := node.database.applied()) < last:
        stop = min(last, applied + rng.randrange(1, 400))
        part = entries[applied : stop + rng.choice((0, 3))]
        write = RaftLogWriteRequest(entries=part, hard_state=HardState(9, 5, stop))
        node.log.write(write)
        node.log.publish(write)
        node.database.write(StateDatabaseWrite(applied=stop))


@pytest.mark.parametrize("seed", range(4))
def test_resumed_log_copy_does_not_store_overlapping_segments_twice(tmp_path: Path, seed: int) -> None:
    """The donor's log also grows, and may be packed, between two attempts."""
    rng = random.Random(seed)
    entries = [Entry(1 + n // 900, n, data=rng.randbytes(20)) for n in range(1, 4000)]
    own, giver = Machine(tmp_path / "own"), Machine(tmp_path / "donor")
    for machine in (own, giver):
        machine.segment_bytes = rng.randrange(50 << 10, 90 << 10)
        with DataDirectory.open_or_create(machine.path) as directory:
            directory.write_identity_file(IDENTITY)
    with running(own) as recipient, running(giver) as node:
        grow(recipient, entries, rng.randrange(1700, 3000), rng)
        grow(node, entries, 3500, rng)
        with node.offer() as donor, closing(Staging(own.path, donor.offer, recipient.log)) as copy:
            while wanted := copy.next_range_to_fetch():
                data = donor.read_file_range(wanted.name, wanted.offset, wanted.length)
                copy.write(wanted.name, wanted.offset, data)
        grow(node, entries, 3900, rng)
        for each in (recipient, node)[: seed % 3]:
            each.pack()

    with running(giver) as node, node.offer() as donor:
        assert fetch(own, donor) < 30_000 or seed % 3 == 2

    *_, report = verify_raft_log_records(own.path / "log")
    assert report.problem is None
    assert report.entries < 3900 + 450
    with running(own) as recipient:
        stored = recipient.log.read(1, recipient.log.last_index() + 1, 1 << 30)
        assert [(e.term, e.data) for e in stored] == [(e.term, e.data) for e in entries[:3900]]
        assert recipient.log.initial_state()[0] == HardState(9, 5, 3900)
