"""Summarizes the state of the cluster in one sentence and an exit code. Pure."""

from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, Final

from kingbus.admin.urgent import (
    DISK_FULL,
    DISK_STALLS,
    NO_LOGIN,
    REFUSED,
    Facts,
    ReplicaNames,
    lacks_listener,
    refused,
)

OK: Final = "OK"
DEGRADED: Final = "DEGRADED"
DOWN: Final = "DOWN"
EXIT_CODES: Final = {OK: 0, DEGRADED: 1, DOWN: 2}


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The result. `reason` is the fault, or what the cluster can still tolerate."""

    status: str
    reason: str
    has_majority: bool = True
    """Whether enough voters are up for a leader."""
    has_leader: bool = True

    @property
    def exit_code(self) -> int:
        return EXIT_CODES[self.status]

    def __str__(self) -> str:
        return f"{self.status} {self.reason}"


def verdict_of(
    members: Sequence[Mapping[str, Any]],
    source: Mapping[str, Any],
    named: Mapping[str, Mapping[str, Any]] = MappingProxyType({}),
    told: Facts | None = None,
    failed: Mapping[str, str] = MappingProxyType({}),
) -> Verdict:
    """The verdict on one node's `GET /cluster` and `GET /binlog/syncer/status`.

    `named` has the sources of the named channels. Members of an older version do not say which
    others are up; they count as up. `told` is `GET /cluster/status`, which they lack too.
    `failed` has the errors of other requests by path: what they would have shown may be a fault.
    """
    voters = [member for member in members if not member["isLearner"]]
    lost = [member["name"] for member in members if not member.get("isUp", True)]
    up = sum(member["name"] not in lost for member in voters)
    needed = len(voters) // 2 + 1
    counted = f"{len(members) - len(lost)} of {len(members)} members up"
    if lost:
        counted += f" ({', '.join(lost)} down)"
    if up < needed:
        reason = f"{counted}; {needed} voters are needed"
        return Verdict(status=DOWN, reason=reason, has_majority=False, has_leader=False)
    if not any(member["isLeader"] for member in members):
        return Verdict(status=DOWN, reason=f"{counted}, and there is no leader", has_leader=False)
    spare = up - needed
    faults = [f"{counted}; {_can_lose(spare)}"] if lost else []
    for channel, each in {"": source, **named}.items():
        own = _source_fault(each)
        others = [text for text in _problems(each, "degraded") if text not in own]
        found = (*_problems(each, "down"), own, *others)
        faults += [f"channel {channel}: {fault}" if channel else fault for fault in found if fault]
    faults += [f"GET {path} failed: {error}" for path, error in failed.items()]
    if told is not None:
        faults += _silent(told, lost)
        faults += _faults_of_members(told)
        faults += _faults_of_replicas(told)
    if faults:
        is_down = any(_problems(each, "down") for each in (source, *named.values()))
        return Verdict(status=DOWN if is_down else DEGRADED, reason="; ".join(faults))
    return Verdict(status=OK, reason=f"{counted}; {_can_lose(spare)}")


def is_unknown(source: Facts) -> bool:
    """Whether the request for a source failed. It is no fault that an account may not see it."""
    return source.get("status") is None and not source.get("forbidden")


def _silent(told: Facts, lost: Container[str]) -> Iterator[str]:
    """Members that count as up, but whose warnings and replicas are unknown."""
    if names := [
        member["name"]
        for member in told["members"]
        if member["problem"] is not None and member["name"] not in lost
    ]:
        yield f"no answer from {', '.join(names)}"


def _faults_of_members(told: Facts) -> Iterator[str]:
    """Members that are up and do not do their work."""

    def warning_of(beginning: str) -> str:
        return ", ".join(
            member["name"]
            for member in told["members"]
            if any(each.startswith(beginning) for each in member["warnings"])
        )

    for fault in (DISK_FULL, DISK_STALLS):
        if names := warning_of(fault):
            yield f"{fault} on {names}"
    if lacks_listener(told):
        yield "no member listens for replicas"
    # While all known replicas are attached, a refused stranger is only a warning.
    if (told["away"] or not told["replicas"]) and (names := warning_of(NO_LOGIN)):
        yield f"{NO_LOGIN} to {names}"


def _faults_of_replicas(told: Facts) -> Iterator[str]:
    """Replicas that were stopped by the relay. Others that are away may be so on purpose."""
    found = refused(told)
    if len(found) == 1:
        yield f"replica {ReplicaNames.in_cluster(told).of(found[0])} is {REFUSED}"
    elif found:
        yield f"{len(found)} replicas are {REFUSED}"


def _can_lose(spare: int) -> str:
    if not spare:
        return "one more failure stops the cluster"
    return f"{spare} more {'failure is' if spare == 1 else 'failures are'} tolerated"


def _problems(source: Mapping[str, Any], severity: str) -> list[str]:
    """What is wrong at a source's servers. Leaders of earlier versions do not tell."""
    return [each["text"] for each in source.get("problems") or () if each["severity"] == severity]


def _source_fault(source: Mapping[str, Any]) -> str:
    """Why the source delivers nothing new; empty if it does, or if there is no source."""
    status, error = source.get("status"), source.get("error") or ""
    if status == "running" or not (source.get("mysql_addr") or is_unknown(source)):
        return ""
    return f"source {status or 'unknown'}" + (f": {error}" if error else "")
