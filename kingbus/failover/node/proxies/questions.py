"""Answers `GET /primary/…` on the metrics port, without the cost of FastAPI.

A check asks about one server. A question with `known` lists all of a proxy's servers, and waits for a change. With
`book` too, the proxy also takes addresses from the nodes.
"""

import json
import random
import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import parse_qsl

import trio

from kingbus.admin.api.errors import NotFoundError, UnavailableError, body_of, no_leader, status_of
from kingbus.admin.http.access import AsgiApp, AsgiReceive, AsgiScope, AsgiSend
from kingbus.admin.http.connection import GIVE_WAY_SCOPE_KEY
from kingbus.admin.http.pacing import Turnstile
from kingbus.base import metrics
from kingbus.failover.node.proxies.primary_reads import PRIMARY_CHECK_SECONDS_MAX, PrimaryReads, canonical_address
from kingbus.failover.node.proxies.primary_watch import CROWD_DENIAL_SECONDS, NOBODY, Answer, PrimaryWatch, Question
from kingbus.failover.node.proxies.routes import Book, Follower
from kingbus.failover.node.proxies.table import ProxyTable

WAIT_SECONDS: Final = 22.0, 28.0
"""The range of the time for which a question waits if nothing changes. conf/haproxy.cfg allows 32 s."""
SURPLUS_WAIT_SECONDS: Final = CROWD_DENIAL_SECONDS + 2
REQUEST_GAP_SECONDS: Final = 0.002
SERVERS_MAX: Final = 256
_SERVERS_PER_TURN: Final = 16
_PATH: Final = re.compile(r"/primary/([^/]+)")
_SERVER: Final = re.compile(r"[-\w.:\[\]]{0,262}", re.ASCII)
_TURN: Final = re.compile(r"[0-9]{1,18}")


def build_answer_headers(*, known: str, turn: int, answer: Answer) -> dict[str, str]:
    """Name the primary, and the states of the proxy in which this answer is valid.

    `turn` counts the proxy's changes, so that a delayed answer cannot undo a later one. All nodes report a change, and
    the repetitions are valid too, unless they name nobody: HAProxy asks again sooner after a void answer, and a
    successor is probably near.
    """
    primary = answer.primary
    next_turn = turn + (primary != known)
    valid = f"/{turn}:{known}/" + ("" if primary == NOBODY else f"{next_turn}:{primary}/")
    headers = {"primary": primary, "turn": str(next_turn), "valid": valid, "book": answer.book, "route": answer.route}
    return {f"kingbus-{name}": value for name, value in headers.items() if value or name == "primary"}


def read_follower(query: Mapping[str, str]) -> Follower | None:
    """Return what a question says about addresses, or None if its file is of kingbus 0.7.0."""
    if "book" not in query:
        return None
    line, _, ip = query.get("dialled", "").partition("/")
    return Follower(
        book=Book.parse(query["book"]),
        route=query.get("route", ""),
        dialled=(canonical_address(line.removeprefix("dns-")), ip),
        machine=query.get("name", ""),
    )


class ProxyQuestions:
    """An ASGI application that passes all other requests on to `others`.

    Up to `waiting_max` questions keep their connections. Further ones, and checks, give way when the port is full.
    """

    def __init__(
        self, others: AsgiApp, table: ProxyTable, primaries: PrimaryReads, watch: PrimaryWatch, *, waiting_max: int
    ) -> None:
        self._others = others
        self._table = table
        self._primaries = primaries
        self._watch = watch
        self._free_places = waiting_max
        self._turnstile = Turnstile(REQUEST_GAP_SECONDS)

    async def __call__(self, scope: AsgiScope, receive: AsgiReceive, send: AsgiSend) -> None:
        if scope["method"] != "GET" or not (path := _PATH.fullmatch(scope["path"])):
            await self._others(scope, receive, send)
            return
        query = dict(parse_qsl(scope["query_string"].decode("latin-1"), keep_blank_values=True))
        channel, client, servers = query.get("channel", ""), scope["client"][0], path[1].split(",")
        status, body = 200, {"message": "success", "data": ""}
        headers: dict[str, str] = {}
        try:
            self._primaries.channel(channel)
            await self._wait_for_turns(scope, 1 + len(servers) // _SERVERS_PER_TURN)
            if "known" not in query:
                self._table.note_check(address=client, channel=channel, server=path[1])
                await self._primaries.check(path[1], channel, is_routine=True)
            elif _is_well_formed(servers, query):
                name, nodes = query.get("name", ""), [each for each in query.get("nodes", "").split(",") if each]
                known, follower = query["known"], read_follower(query)
                self._table.note(
                    address=client,
                    name=name,
                    channel=channel,
                    servers=servers,
                    nodes=nodes,
                    follows=follower is not None and not follower.book.is_apart,
                    is_starting=not known,
                )
                answer = await self._wait_for_change(scope, receive, channel, servers, known, follower)
                headers = build_answer_headers(known=known, turn=int(query.get("turn", 0)), answer=answer)
            else:
                status = 400
                body = {"message": f"name up to {SERVERS_MAX} servers and `known` as HOST:PORT, and `turn` as a number"}
        except NotFoundError:
            await self._others(scope, receive, send)  # The admin API explains what is wrong with the channel's name.
            return
        except UnavailableError as error:
            status, body = status_of(error), body_of(error)
            headers = {"kingbus-code": body["code"]} if "code" in body else {}
        await _reply(send, status, headers, body)

    async def _wait_for_turns(self, scope: AsgiScope, count: int) -> None:
        scope[GIVE_WAY_SCOPE_KEY]()
        with trio.move_on_after(PRIMARY_CHECK_SECONDS_MAX) as limit:
            for _ in range(count):
                await self._turnstile.wait_for_turn()
        if limit.cancelled_caught:
            raise UnavailableError("too many proxies are asking this node")

    async def _wait_for_change(
        self,
        scope: AsgiScope,
        receive: AsgiReceive,
        channel: str,
        servers: list[str],
        known: str,
        follower: Follower | None,
    ) -> Answer:
        has_place = self._free_places > 0
        seconds = random.uniform(*WAIT_SECONDS) if has_place else SURPLUS_WAIT_SECONDS  # noqa: S311 - no secret
        wait = trio.CancelScope(deadline=trio.current_time() + seconds)
        listed = {canonical_address(each): each for each in servers}
        question = Question(servers=listed, known=known, wait=wait, follower=follower)
        self._free_places -= has_place
        try:
            with self._watch.waiting(channel, question):
                while (await receive())["type"] != "http.disconnect":
                    if not has_place:
                        scope[GIVE_WAY_SCOPE_KEY]()
        finally:
            self._free_places += has_place
        if question.answer is None:
            raise no_leader()
        return question.answer


def _is_well_formed(servers: list[str], query: Mapping[str, str]) -> bool:
    """Check the text that an answer repeats in its headers."""
    return (
        len(servers) <= SERVERS_MAX
        and all(_SERVER.fullmatch(each) for each in (*servers, query["known"]))
        and bool(_TURN.fullmatch(query.get("turn", "0")))
    )


async def _reply(send: AsgiSend, status: int, headers: Mapping[str, str], body: Mapping[str, str]) -> None:
    metrics.ADMIN_REQUESTS.labels("GET", str(status)).inc()
    content = json.dumps(body, separators=(",", ":")).encode()
    usual = {"content-type": "application/json", "content-length": str(len(content)), "cache-control": "no-store"}
    encoded = [(name.encode(), value.encode()) for name, value in {**headers, **usual}.items()]
    await send({"type": "http.response.start", "status": status, "headers": encoded})
    await send({"type": "http.response.body", "body": content})
