"""A leader whose machine hangs holds up no read at the other members."""

import os
import signal
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]


def test_a_read_during_which_the_leader_hangs_is_answered_by_the_next(world, mariadb):
    _, cluster = world.relayed(mariadb)
    leader, follower = cluster.leader(), cluster.followers()[0]
    with ThreadPoolExecutor(1) as pool, socket.create_server(("127.0.0.1", 0)) as candidate:
        path = f"/binlog/syncer/candidates?to=127.0.0.1:{candidate.getsockname()[1]}"
        asked = pool.submit(follower.request, "GET", path)
        candidate.settimeout(60)
        with candidate.accept()[0]:  # The leader is at work on the request.
            os.kill(leader.pid, signal.SIGSTOP)
            candidate.close()
            reply = asked.result()
    leader.kill9()
    assert reply.status == 200, reply
    assert [each["verdict"] for each in reply.data] == ["unreachable"]
