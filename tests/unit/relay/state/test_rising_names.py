"""Rising names, by every order that connectors use."""

from collections.abc import Mapping

from hypothesis import given, seed
from hypothesis import strategies as st

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.relay.state.contents import RelayStateData
from kingbus.relay.state.rising_names import MonotonicFileNames
from kingbus.relay.state.used_names import UsedBinlogNames


def rising_names(used: Mapping[str, int]) -> MonotonicFileNames:
    return MonotonicFileNames(UsedBinlogNames(used.items()))


def names_of(used: Mapping[str, int]) -> list[str]:
    names = rising_names(used)
    return [names.get_renumbered_name(FileRow(ordinal=at, served_name=name)) for at, name in enumerate(used, 1)]


def test_renumbered_binlog_names_keep_the_base_name_and_increase_across_failovers() -> None:
    used = {"a.000042": 1, "e2-a.000042": 2, "a.000043": 2, "b.000001": 4}
    assert names_of(used) == ["a.000042", "a.102000042", "a.102000043", "a.104000001"]


def test_lookup_of_an_unknown_or_malformed_renumbered_binlog_name_returns_zero() -> None:
    names = rising_names({"a.000001": 1, "e2-a.000001": 2, "a.000002": 3})
    for name in ("a.102000002", "b.102000001", "a.999000001", "a.²", "", "a." + "9" * 5000):
        assert names.ordinal(name) == 0


def test_renumbered_binlog_name_is_ambiguous_if_the_first_source_could_have_used_it() -> None:
    used = {"a.000002": 1, "a.000001": 2, "e2-a.000002": 2, "a.000003": 2, "b.000009": 3}
    files = [FileRow(ordinal=at, served_name=name) for at, name in enumerate(used, 1)]
    ambiguous = filter(rising_names(used).is_served_name_ambiguous, files)
    assert [file.served_name for file in ambiguous] == ["a.000003"]


def test_binlog_renumbering_ignores_placeholder_names_from_a_restore() -> None:
    assert names_of({"unknown-1": 0, "a.000007": 1, "a.000002": 2})[1:] == ["a.000007", "a.102000002"]


_NUMBERS = st.integers(1, 9) | st.integers(1, 900_000) | st.integers(1_000_000, 3_000_000)


@seed(57)
@given(st.lists(st.tuples(st.sampled_from(["a", "z.b"]), _NUMBERS, st.integers(0, 4)), max_size=8))
def test_served_binlog_names_increase_predictably_across_source_changes(sources: list[tuple[str, int, int]]) -> None:
    state, seen = RelayStateData(), list[str]()
    names = state.monotonic_file_names
    for epoch, (stem, first, count) in enumerate(sources, 1):
        files = [f"{stem}.{first + each:06}" for each in range(count)]
        promised = [names.renumber_source_file_name(epoch, name) for name in files]
        row = None
        for name, rising in zip(files, promised, strict=True):
            served = state.choose_unique_file_name(epoch, name, after=len(seen))
            assert row is None or names.get_next_renumbered_name(row, served) == rising
            state.names_used.add(served, epoch)
            seen.append(rising)
            row = FileRow(ordinal=len(seen), epoch=epoch, served_name=served)
            assert names.get_renumbered_name(row) == rising
            assert names.served_name(rising) == served
            assert names.ordinal(rising) == (0 if rising == served else row.ordinal)
        assert [names.renumber_source_file_name(epoch, name) for name in files] == promised
    numbers = [int(name.rpartition(".")[2]) for name in seen]
    assert seen == sorted(seen) == names_of(state.names_used)
    assert numbers == sorted(set(numbers))
    assert len({name.rpartition(".")[0] for name in seen}) <= 1
