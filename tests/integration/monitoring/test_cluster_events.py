"""The journal of a real cluster: what happened is told once, by whoever leads."""

import json
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest

from tests.support import processes
from tests.support.servers import modern
from tests.support.waiting import wait_for
from tests.support.world import World

TOKEN = "events-token-4k"


class Taker(ThreadingHTTPServer):
    """Takes events, except the first time."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.bodies: list[dict[str, Any]] = []
        self.refused = 0

    @property
    def ids(self) -> list[int]:
        return [event["id"] for body in self.bodies for event in body["events"]]


class _Handler(BaseHTTPRequestHandler):
    server: Taker

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        if self.headers["authorization"] != f"Bearer {TOKEN}" or not self.server.refused:
            self.server.refused += 1
            self.send_error(503)
            return
        self.server.bodies.append(body)
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def taker() -> Iterator[Taker]:
    with Taker() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def test_member_failures_and_leader_changes_appear_in_the_event_log(world: World, taker: Taker) -> None:
    """A source that is pulled from, a member that is killed and comes back, a new leader: every member has the same
    lines, and whoever takes the events gets each of them.
    """
    (world.directory / "token").write_text(TOKEN + "\n")
    url = f"http://127.0.0.1:{taker.server_port}/kingbus"
    source = world.server(modern(), "source", server_id=1)
    cluster = world.cluster(events={"webhook": url, "token-file": str(world.directory / "token")})
    cluster.start_receiver(source)
    first, (victim, witness) = cluster.leader(), cluster.followers()
    log = world.directory / "follow.log"
    following = processes.start_kingbus(["events", "--follow", "--json", "--admin", witness.admin_url], log=log)

    def is_told(kind: str, text: str, after: int) -> Callable[[], bool]:
        return lambda: any(each["kind"] == kind and text in each["text"] for each in witness.get("/events")[after:])

    wait_for(is_told("source", f"pulling from 127.0.0.1:{source.port}", 0), what="the source")
    # A member that started after the first election was down until then.
    at_start = len(witness.get("/events"))
    victim.kill9()
    wait_for(is_told("member", f"{victim.name} is down", at_start), what="the dead member")
    victim.start()
    wait_for(is_told("member", f"{victim.name} is up", at_start), what="the member that is back")
    first.kill9()
    wait_for(is_told("member", f"{first.name} is down", at_start), what="the dead leader")
    leader = cluster.leader()
    wait_for(is_told("leader", f"{leader.name} leads", at_start), what="the new leader")

    lines = leader.get("/events")
    ids = [each["id"] for each in lines]
    assert ids == sorted(set(ids))
    assert sum(each["text"] == f"{victim.name} is down" for each in lines[at_start:]) == 1
    for follower in cluster.followers():
        wait_for(lambda: follower.get("/events")[: len(ids)] == lines, what=follower.name)  # noqa: B023
    wait_for(lambda: set(ids) <= set(taker.ids), what="the events outside")
    assert taker.refused
    wait_for(lambda: f"{first.name} is down" in log.read_text(), what="the command that follows")
    wait_for(lambda: log.read_text().count("\n") >= len(ids), what="its lines after that one")
    following.terminate()
    assert [json.loads(line)["id"] for line in log.read_text().splitlines()][: len(ids)] == ids
    assert f"{first.name} is down" in leader.command("events").stdout
