"""Messages in the bodies of calls between members."""

import json

from kingbus.admin.api.member_requests import packed, unpacked
from kingbus.base.pb.command_pb2 import LogEnd, User
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.transport.call import BODY_BYTES_MAX


def test_large_gtid_set_is_compressed_to_fit_the_peer_request_size_limit() -> None:
    """Otherwise a recovery could begin only at the leader."""
    numbers = ":".join(str(2 * number) for number in range(1, 100_000))
    executed = GtidSet.parse(f"3e11fa47-71ca-11e1-9e33-c80aa9429562:{numbers}").encode()
    user = User(name="recovery-1", end=LogEnd(executed=executed))
    assert user.ByteSize() > BODY_BYTES_MAX
    body = packed(user)
    assert len(json.dumps(body)) < BODY_BYTES_MAX * 9 // 10
    assert unpacked(body, User()) == user
