"""Texts of errors that tell sets, as a real 9.7 source was seen to write them."""

import pytest

from kingbus.mysql.protocol.errors import required_gtids_purged_error

A, B = "00000000-0000-004d-8000-000000000000", "9f63572d-e5fb-11f1-bcbe-02fc00000001"


def test_error_1236_prints_each_uuid_of_a_gtid_set_on_its_own_line() -> None:
    """What a replica lacks, and what it has."""
    message = required_gtids_purged_error(f"{A}:1-9,{B}:1-2", f"{B}:3-5").message
    assert message.endswith(
        f"The GTID set sent by the replica is '{A}:1-9,\n{B}:1-2', and the missing transactions are '{B}:3-5'"
    )


@pytest.mark.parametrize(("length", "is_told"), [(178, True), (179, False), (100_000, False)])
def test_error_1236_omits_gtid_sets_that_exceed_the_message_limit(length: int, is_told: bool) -> None:
    """They were told up to 178 characters beside a missing set of 40; the rest stays."""
    had = f"{A}:".ljust(length, "1")
    message = required_gtids_purged_error(had, f"{B}:1-5").message
    assert (had in message) == is_told
    assert message.endswith("GTID_SUBTRACT") != is_told
    assert len(message) <= 512
