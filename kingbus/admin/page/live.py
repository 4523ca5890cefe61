"""The data of the page: the state of the whole cluster, updated once a second for all viewers."""

import json
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final

import trio

from kingbus.admin import replies
from kingbus.admin.operations import Operations
from kingbus.admin.urgent import (
    Facts,
    ReplicaNames,
    archive_lateness,
    urgency,
    urgent,
    warnings_by_members,
)
from kingbus.admin.verdict import verdict_of
from kingbus.errors import KingbusError

EVERY_SECONDS: Final = 1.0
LEADER_SECONDS_MAX: Final = 1.0
"""Short, because the page must soon show that there is no leader."""
ARCHIVE_SECONDS: Final = 15.0
"""How long its state is good for: it is told to be late after ten minutes."""
REPLICAS_MAX: Final = 100
LATELY_MAX: Final = 20
_SOURCE_FACTS: Final = (
    "status",
    "error",
    "mysql_addr",
    "mysql_addrs",
    "current_addr",
    "source_version",
    "seconds_behind_source",
    "semi_sync",
    "semi_sync_active",
    "problems",
    "tls",
    "current_gtid",
)
"""What the page shows of a source."""


class Live:
    """The facts of the last second, as JSON."""

    def __init__(self, operations: Operations) -> None:
        self._operations = operations
        self._asking = trio.Lock()
        self._at = float("-inf")
        self._made = b""
        self._archive: Facts | None = None
        self._archive_at = float("-inf")

    async def facts(self) -> bytes:
        """One JSON object."""
        async with self._asking:
            if trio.current_time() - self._at >= EVERY_SECONDS / 2:
                self._made = await self._ask()
                self._at = trio.current_time()
            return self._made

    async def _ask(self) -> bytes:
        names = self._operations.channel_names()
        sources: dict[str, Facts] = {name: {"error": "no leader answers"} for name in names}

        async def ask_leader(channel: str) -> None:
            with trio.move_on_after(LEADER_SECONDS_MAX):
                try:
                    told = await self._operations.receiver(channel)
                except KingbusError as error:
                    sources[channel] = {"error": str(error)}
                else:
                    sources[channel] = {key: told.get(key) for key in _SOURCE_FACTS}

        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(ask_leader, name)
            nursery.start_soon(self._ask_archive)
            cluster = await self._operations.cluster_status.ask()
        members = [each.model_dump(by_alias=True) for each in self._operations.cluster()]
        past = lately(
            self._operations.audit.last(LATELY_MAX),
            self._operations.journal(after=0, limit=LATELY_MAX),
        )

        def make() -> bytes:
            told = cluster.model_dump(by_alias=True)
            return json.dumps(
                shown(told, members, sources, self._archive, time.time()) | {"lately": past}
            ).encode()

        return await trio.to_thread.run_sync(make)

    async def _ask_archive(self) -> None:
        if trio.current_time() - self._archive_at >= ARCHIVE_SECONDS:
            told = await self._operations.archive()
            self._archive = None if told is None else told.model_dump()
            self._archive_at = trio.current_time()


def shown(
    told: Facts,
    members: Sequence[Facts],
    sources: Mapping[str, Facts],
    archive: Facts | None,
    now: float,
) -> dict[str, Any]:
    """What the page has of `GET /cluster/status`, `/cluster`, the sources by channel, and
    `/archive`. `now` is in seconds since 1970.
    """
    named = {name: source for name, source in sources.items() if name}
    verdict = verdict_of(members, sources[""], named, told)
    warnings = urgent(told)
    if late := archive_lateness(archive, sources[""], warnings_by_members(told["members"]), now):
        warnings.append(f"archive: {late}")
    urls = {each["name"]: each["adminURLs"] for each in members}
    replicas, away = (sorted(told[key], key=urgency) for key in ("replicas", "away"))
    names = ReplicaNames.in_cluster(told)
    return {
        "verdict": {"status": verdict.status, "reason": verdict.reason},
        "warnings": warnings,
        "sources": [{"channel": name, **source} for name, source in sources.items()],
        "members": [{**each, "adminURLs": urls.get(each["name"], [])} for each in told["members"]],
        "replicas": [{**each, "name": names.of(each)} for each in replicas[:REPLICAS_MAX]],
        "away": [{**each, "name": names.of(each)} for each in away[:REPLICAS_MAX]],
        "left_out": max(0, len(replicas) - REPLICAS_MAX) + max(0, len(away) - REPLICAS_MAX),
    }


def lately(
    audit: Sequence[replies.AuditData], journal: Sequence[replies.JournalData]
) -> list[dict[str, str]]:
    """Who changed what, and what happened: the newest lines of both, the newest first."""
    lines = [
        (each.time, each.text + (" (over)" if each.state == "over" else "")) for each in journal
    ]
    for each in audit:
        refusal = "" if each.done else f", refused: {each.refusal}"
        lines.append((each.time, f"{each.who}: {each.action}{refusal}"))
    newest = sorted(lines, key=lambda line: line[0])[-LATELY_MAX:]
    return [{"time": at, "text": text} for at, text in reversed(newest)]
