"""Findings about the members: which ones are down, who leads, and which versions run. Pure."""

from collections.abc import Iterator
from typing import Final

from kingbus.admin.urgent import ENDED, LAG_SECONDS, duration, lacks_listener
from kingbus.admin.verdict import verdict_of
from kingbus.cli.diagnosis.finding import BROKEN, WARNING, Facts, Finding, measures_of
from kingbus.cli.glance import member_rows
from kingbus.units import parse_time

CLUSTER: Final = "cluster"


def majority(facts: Facts) -> Iterator[Finding]:
    """Whether there is a leader, and enough voters for one."""
    verdict = verdict_of(facts["cluster"], facts["source"])
    if verdict.has_leader:
        return
    if not verdict.has_majority:
        yield Finding(
            severity=BROKEN,
            code="no-majority",
            subject=CLUSTER,
            problem=f"nothing new is stored: {verdict.reason}",
            cause="too many voters are down, or this node cannot reach their peer-url",
            action="start the members that are down. If their disks are lost for good: `kingbus "
            "storage recover --force-new-cluster --data-dir DIR` on the most up-to-date one "
            "that is left",
        )
        return
    yield Finding(
        severity=BROKEN,
        code="no-leader",
        subject=CLUSTER,
        problem=f"nothing new is stored: {verdict.reason}",
        cause="an election is in progress, or the members cannot reach each other's peer-url",
        action="check again in a few seconds: `kingbus status`. If this persists, the members' "
        "logs show which members they cannot reach",
    )


def absent(facts: Facts) -> Iterator[Finding]:
    """Members that are down, or up without an answer."""
    is_lost = not verdict_of(facts["cluster"], facts["source"]).has_leader
    for member in member_rows(facts):
        name, reason = member["name"], member.get("problem") or ""
        if member["state"] == "down":
            since = f" since {member['since']}" if member.get("since") else ""
            start = "mend that, then start it" if reason.startswith(ENDED) else "start it"
            yield Finding(
                severity=WARNING,
                code="member-down",
                subject=name,
                problem=f"it is down{since}",
                cause=reason,
                action=f"{start}: `kingbus run --config FILE`"
                + (
                    ""  # no member can be removed now
                    if is_lost
                    else f". If its disk is lost: `kingbus member remove {name}`, then `kingbus "
                    "join` with an empty data-dir"
                ),
            )
        elif member["state"] != "up":
            yield Finding(
                severity=WARNING,
                code="member-silent",
                subject=name,
                problem="it is connected but does not answer",
                cause=reason,
                action="check its log, its CPU usage and its disk; restart it if this persists",
            )


def behind(facts: Facts) -> Iterator[Finding]:
    """Members that serve older data than the others."""
    told = {
        name: parse_time(measures["applied_until"])
        for name, measures in measures_of(facts)
        if measures["applied_until"] is not None
    }
    newest = max(told.values(), default=0.0)
    for name, until in told.items():
        if newest - until > LAG_SECONDS:
            yield Finding(
                severity=WARNING,
                code="member-behind",
                subject=name,
                problem=f"its newest event is {duration(newest - until)} older than that of others",
                cause="it is catching up after a pause, or its disk or network is too slow",
                action="meanwhile use another member for replicas: `kingbus server stop --admin "
                f"{_admin_url(facts, name)}` moves those that keep a list of the nodes",
            )


def listeners(facts: Facts) -> Iterator[Finding]:
    """Members to which replicas cannot attach, although others accept them or some are away."""
    told = facts["cluster_status"]
    up = [each for each in told["members"] if each["isUp"]] if told else []
    is_needed = bool(told) and lacks_listener(told)
    if is_needed or any(each["listener"] for each in up):
        for member in up:
            if not member["listener"]:
                yield Finding(
                    severity=BROKEN if is_needed else WARNING,
                    code="listener-stopped",
                    subject=member["name"],
                    problem="no replica can attach to it",
                    cause="its listener was stopped, or never started",
                    action=f"`kingbus server start --admin {_admin_url(facts, member['name'])} "
                    "--addr HOST:PORT --user USER`",
                )


def _admin_url(facts: Facts, name: str) -> str:
    """A member's admin URL, as far as it is known."""
    urls = next((each["adminURLs"] for each in facts["cluster"] if each["name"] == name), None)
    return urls[0] if urls else "URL"


def versions(facts: Facts) -> Iterator[Finding]:
    """Members of different versions."""
    running: dict[str, list[str]] = {}
    for member in facts["cluster"]:
        if version := member.get("version"):
            running.setdefault(version, []).append(member["name"])
    if len(running) > 1:
        told = "; ".join(f"{', '.join(names)}: {each}" for each, names in sorted(running.items()))
        yield Finding(
            severity=WARNING,
            code="versions-differ",
            subject=CLUSTER,
            problem=f"the members run different versions ({told})",
            cause="new kinds of log entries are not used until all members support them",
            action="upgrade the others too: `kingbus cluster upgrade-check` shows which can be "
            "stopped now",
        )
