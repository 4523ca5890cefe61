"""The set of a job among other work fits into a request."""

import random

import pytest

from kingbus.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.binlog.mariadb_gtid import key_of
from kingbus.recovery.left_out import for_request, from_request


@pytest.mark.parametrize(("key", "tag"), [(b"u" * 16, ""), (b"u" * 16, "job"), (key_of(0, 1), "")])
def test_large_gtid_set_is_packed_for_a_request_and_round_trips(key: bytes, tag: str) -> None:
    gtids, number, draw = GtidSet(), 10**10, random.Random(1)
    gtids.add(key, tag, 1, 9)
    for _ in range(5000):
        number += draw.randrange(2, 50)
        gtids.add(key, tag, number, number)
    (text,) = for_request(gtids)
    assert len(text) < 5000 * 4
    assert from_request([text]) == gtids
    for damaged in (text[:-8], "packed:", "packed:é"):
        with pytest.raises(MalformedGtidSetError):
            from_request([damaged])
