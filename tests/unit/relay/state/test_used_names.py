"""The names of all files ever held: they stay unique, and the state does not grow with them."""

from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.base.pb.command_pb2 import Command, PackNames, Purge
from kingbus.base.pb.record_pb2 import RelayState as StateRecord
from kingbus.relay.state.command import get_command_channel
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.used_names import SourceFileCreationTimes, UsedBinlogNames
from tests.support.relay_logs import Cutter, batch_command, packets_of, session_command
from tests.support.state.applied_commands import file_a

PACK = Command(pack_names=PackNames())
FILES_HELD = 20

_NAMES = st.dictionaries(
    st.builds(
        "{}{:0{}}".format,
        st.sampled_from(["b.", "e2-b.", "b", "b.1.", "\n."]),
        st.integers(0, 12) | st.integers(999_998, 1_000_001) | st.integers(10**18 - 2, 10**18 + 1),
        st.sampled_from([1, 6]),
    ),
    st.integers(1, 2),
    max_size=40,
)


@given(_NAMES, _NAMES, st.booleans())
def test_range_encoded_binlog_names_behave_like_a_plain_list(
    epochs: dict[str, int], others: dict[str, int], is_sorted: bool
) -> None:
    listed = sorted(epochs.items()) if is_sorted else list(epochs.items())
    order = [name for name, _ in listed]
    used = UsedBinlogNames.from_name_ranges(UsedBinlogNames(listed).runs)
    assert list(used.items()) == listed
    assert [used.name(used.ordinal(name)) for name in order] == order
    assert not any(name in used for name in others.keys() - epochs.keys())
    for count in range(len(listed) + 1):
        resumed = UsedBinlogNames.from_name_ranges(used.list_name_ranges_before(count + 1))
        assert list(resumed) == order[:count]
        for name, epoch in listed[count:]:
            resumed.add(name, epoch)
        assert resumed.runs == used.runs, "a member that began at a snapshot has the same runs"


def test_purged_binlogs_of_the_current_epoch_are_looked_up_by_their_source_file_names() -> None:
    used = UsedBinlogNames([("b.1", 1), ("b.2", 1), ("e2-b.2", 2), ("b.3", 2), ("b.4", 2)])
    files = SourceFileCreationTimes(used, 2, {"b.4": 77})
    used.add("b.5", 2)
    assert files == {"b.2": 0, "b.3": 0, "b.4": 77}
    assert [files.get(name) for name in ("b.1", "e2-b.2", "b.5")] == [None] * 3


class AgingRelay:
    """A state that receives empty files from changing sources, and purges all but the newest."""

    def __init__(self) -> None:
        self.state = RelayState()
        self.starts: dict[int, StateRecord] = {}
        self.since_first_file: list[tuple[int, Command]] = []
        self.served: set[str] = set()
        file = file_a()
        meta, packets = Cutter(session=0, epoch=0).cut(file, packets_of(file.events))
        self._batch, self._packet_bytes = batch_command(meta), len(packets)

    def apply(self, command: Command) -> None:
        index = self.state.index + 1
        changes = self.state.apply(index, command, packet_bytes=self._packet_bytes)
        assert changes.is_accepted, changes.reason
        self.since_first_file.append((index, command))
        if changes.start is not None:
            self.starts[changes.start[0]] = changes.start[1]

    def fail_over(self, server: int, numbers: range, *, only_names: bool = False) -> None:
        """Change to this server, and receive its files with these numbers.

        With `only_names`, the files get their names and are never held, which is much faster.
        """
        state = self.state
        self.apply(session_command(epoch=state.epoch + 1, uuid=UUID(int=server + 1).bytes))
        if only_names:
            for number in numbers:
                name = f"mysql-bin.{number:06}"
                served = state.choose_unique_file_name(state.epoch, name, after=state.names_used.count)
                state.names_used.add(served, state.epoch)
                self.served.add(served)
            self.since_first_file.clear()
            return
        for number in numbers:
            command = Command()
            command.CopyFrom(self._batch)
            meta = command.event_batch
            meta.session, meta.epoch = state.session, state.epoch
            meta.sequence, meta.file_name = state.next_sequence, f"mysql-bin.{number:06}"
            self.apply(command)
            assert state.files[-1].served_name not in self.served
            self.served.add(state.files[-1].served_name)
            if len(state.files) == 2 * FILES_HELD:
                self._purge()

    def _purge(self) -> None:
        first = self.state.files[FILES_HELD]
        self.apply(Command(purge=Purge(first_index=first.first_index)))
        self.starts = {at: each for at, each in self.starts.items() if at >= first.ordinal}
        entries = self.since_first_file
        self.since_first_file = [each for each in entries if each[0] >= first.first_index]

    def snapshot(self) -> StateRecord:
        return self.state.rebuild_state_at_oldest_file(self.starts[self.state.first_file])

    def check_other_members(self) -> None:
        """Check that a restarted member, and a new one that began at the snapshot, agree."""
        restarted = RelayState.from_record(self.state.to_record(), self.state.files)
        joined = RelayState.from_record(self.snapshot())
        for index, command in self.since_first_file:
            joined.apply(index, command, packet_bytes=self._packet_bytes)
        assert restarted.digest() == joined.digest() == self.state.digest()


@pytest.mark.parametrize(
    ("files", "failovers"), [(12_000, 40), pytest.param(1_000_000, 1_000, marks=pytest.mark.thorough)]
)
def test_the_size_of_the_state_does_not_depend_on_the_number_of_files(files: int, failovers: int) -> None:
    """Three servers take turns, and each goes on counting its own files at its own pace."""
    relay, each = AgingRelay(), files // failovers
    relay.apply(PACK)
    for turn in range(failovers):
        server = turn % 3
        first = 1 + turn // 3 * (each + 37 * server)
        relay.fail_over(server, range(first, first + each), only_names=turn < failovers - 1)
    assert len(relay.served) == files
    limit = 1_000 + 100 * failovers
    assert relay.state.to_record().ByteSize() < limit
    assert relay.snapshot().ByteSize() < limit
    relay.check_other_members()
    newest = relay.state.files[-1]
    assert relay.state.find_file_by_name(relay.state.monotonic_file_names.get_renumbered_name(newest)) is newest


def test_binlog_names_are_stored_as_a_plain_list_until_compaction_is_enabled() -> None:
    """Members hash the list, so its form must change at the same index on all members."""
    relay = AgingRelay()
    relay.fail_over(0, range(1, 1151), only_names=True)
    relay.fail_over(0, range(1151, 1201))
    listed = relay.state.to_record()
    assert relay.state.should_compact_file_names
    assert not listed.name_runs
    assert list(listed.names_used) == [f"mysql-bin.{number:06}" for number in range(1, 1201)]
    assert list(listed.name_epochs) == [1] * 1150 + [2] * 50
    relay.check_other_members()

    relay.apply(PACK)
    assert not relay.state.should_compact_file_names
    for record in (relay.state.to_record(), relay.snapshot()):
        assert len(record.name_runs) == 2 and not record.names_used
    relay.check_other_members()
    relay.fail_over(1, range(1170, 1230))
    assert {"e3-mysql-bin.001200", "mysql-bin.001201"} <= relay.served
    relay.check_other_members()


def test_command_to_compact_binlog_names_affects_only_its_own_channel() -> None:
    command, state = Command(pack_names=PackNames(channel=2)), RelayState(channel=2)
    assert get_command_channel(command) == 2
    assert not state.apply(1, PACK).is_accepted
    assert state.apply(2, command).checkpoint
    assert RelayState.from_record(state.to_record()).packs_names
