"""Very long GTID sets in text for people."""

from uuid import UUID

import pytest

from kingbus.base.gtid_texts import join_arguments, shorten_gtid_sets, split_into_arguments
from kingbus.mysql.binlog.gtid import GtidSet

A = UUID(int=10)
MANY_UUIDS = ",".join(f"{UUID(int=each)}:1-100000" for each in range(1, 3001))
LONG_SETS = {
    "uuids": MANY_UUIDS,
    "as MySQL prints them": MANY_UUIDS.replace(",", ",\n"),
    "cut elsewhere": f"{MANY_UUIDS[:8000]}...",
    "tags": f"{A}:" + ":".join(f"tag_{each}:1-5" for each in range(3000)),
    "holes": f"{A}:" + ":".join(map(str, range(1, 6000, 2))),
    "domains": ",".join(f"{each}-1-77" for each in range(3000)),
    "ranges in domains": ",".join(f"{each}-1-3..5:7..9" for each in range(3000)),
}
any_long_set = pytest.mark.parametrize("gtids", LONG_SETS.values(), ids=LONG_SETS)


@any_long_set
def test_a_long_set_is_cut_and_the_sentence_stays(gtids: str) -> None:
    short = shorten_gtid_sets(f"db1 lacks {gtids}, so it is unfit")
    assert short.startswith(f"db1 lacks {gtids[:40]}")
    assert short.endswith("... (GTID set shortened; --json has all of it), so it is unfit")
    assert len(short) < 300


@any_long_set
@pytest.mark.parametrize(
    "command", ["`kingbus source accept-gap --channel a {}`", "add --without {}", "SET GLOBAL gtid_purged = '+{}'"]
)
def test_a_command_never_has_a_part_of_a_set(gtids: str, command: str) -> None:
    assert shorten_gtid_sets(command.format(gtids)) == command.format(gtids)
    assert shorten_gtid_sets(command.format(gtids), whole="", keeps_commands=False) == command.format("SET")


def test_short_sets_and_other_long_texts_stay() -> None:
    text = f"{MANY_UUIDS[: 20 * 46 - 1]} at 2026-01-02T03:04:05Z, {'x' * 5000}"
    assert shorten_gtid_sets(text) == text


def test_a_set_that_is_too_long_for_one_argument_becomes_several() -> None:
    words = split_into_arguments(MANY_UUIDS).split()
    assert max(map(len, words)) < 128 << 10 < len(MANY_UUIDS)
    assert GtidSet.parse(join_arguments(words)) == GtidSet.parse(MANY_UUIDS)
    assert split_into_arguments(f"{A}:1") == join_arguments([f"{A}:1"]) == f"{A}:1"
