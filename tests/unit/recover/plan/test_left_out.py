"""The set of a job among other work fits into a request."""

import random

import pytest

from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.mysql.binlog.mariadb_gtid import make_domain_server_key
from kingbus.recover.plan.left_out import decode_gtids_from_request, encode_gtids_for_request


@pytest.mark.parametrize(("key", "tag"), [(b"u" * 16, ""), (b"u" * 16, "job"), (make_domain_server_key(0, 1), "")])
def test_large_gtid_set_round_trips_through_its_compressed_request_encoding(key: bytes, tag: str) -> None:
    gtids, number, draw = GtidSet(), 10**10, random.Random(1)
    gtids.add(key, tag, 1, 9)
    for _ in range(5000):
        number += draw.randrange(2, 50)
        gtids.add(key, tag, number, number)
    (text,) = encode_gtids_for_request(gtids)
    assert len(text) < 5000 * 4
    assert decode_gtids_from_request([text]) == gtids
    for damaged in (text[:-8], "packed:", "packed:é"):
        with pytest.raises(MalformedGtidSetError):
            decode_gtids_from_request([damaged])
