"""The health checks for the cluster's members: a lost majority or leader, members that are down, lagging or waiting on
an empty data directory, wrong clocks, and mixed versions. This module does no I/O.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from kingbus.admin.health.checks.finding import Finding, build_finding, finding_from_member_problem
from kingbus.admin.health.checks.warnings import list_self_reported_problems
from kingbus.admin.health.quorum import RaftQuorumStatus
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.status_rows import build_member_table_rows
from kingbus.admin.health.subjects import CLUSTER_SUBJECT
from kingbus.admin.health.summary import (
    describe_copy_progress,
    format_duration_rounded_down,
    is_replica_listener_missing,
)
from kingbus.base.api_types import ProblemData
from kingbus.base.errors import DIFFERENT_LOGS_ADVICE, DIFFERENT_LOGS_TEXT
from kingbus.base.inputs.addresses import Address, MemberUrl
from kingbus.base.inputs.units import format_size
from kingbus.base.problems import (
    ADD_VOTERS_ADVICE,
    AWAIT_ELECTION_ADVICE,
    CLOCK_CUTS_OFF_SECONDS,
    FAILED_ELECTION_ADVICE,
    Effect,
    ProblemCode,
)
from kingbus.base.texts import format_shell_arguments, quote_shell_word

MEMBER_LAG_WARNING_BYTES: Final = 64 << 20
MEMBER_LAG_WARNING_SECONDS: Final = 5
"""A cluster member is reported as lagging if it is more than this many seconds, or `MEMBER_LAG_WARNING_BYTES`, behind
the Raft leader. A healthy member stays well below both limits, even at full load.
"""
_RUNNING_NODE_PORT_STATES: Final = frozenset({"led", "answers", "hangs"})
_WILDCARD_BIND_ADDRESSES: Final = frozenset({"", "0.0.0.0", "::"})  # noqa: S104
_REPAIR_NETWORK_ADVICE: Final = "repair the network between the members' peer-urls"

_LOST_MAJORITY: Final = "most members have lost their data for good, follow 'A lost majority' in the manual"


def _members_reporting_a_leader(report: ClusterHealthReport) -> list[str]:
    """If the queried node knows no Raft leader, return the names of the members whose admin API says that they do have
    a leader. A non-empty result means that the queried node is partitioned from the cluster.
    """
    if RaftQuorumStatus(report["cluster"]).has_leader:
        return []
    return [name for name, port in report.get("admin_ports", {}).items() if port == "led"]


def members_with_another_log(report: ClusterHealthReport) -> list[str]:
    """Return the members whose log differs from the asked node's."""
    return [each["name"] for each in build_member_table_rows(report) if each.get("has_another_log")]


def check_different_logs(report: ClusterHealthReport) -> Iterator[Finding]:
    """Report which log has what, as one member sees it: if possible, the node that was asked."""
    found = [pair for pair in list_self_reported_problems(report) if pair[1]["code"] == ProblemCode.LOGS_DIFFER]
    found.sort(key=lambda pair: pair[0] != report["node"]["name"])
    for name, problem in found:
        if name == found[0][0]:
            yield finding_from_member_problem(
                problem, CLUSTER_SUBJECT, is_mild=False, text=problem["text"], headline="the members' logs differ"
            )


def _explain_another_log(report: ClusterHealthReport) -> dict[str, str]:
    if found := next(check_different_logs(report), None):
        return {"cause": found.cause, "action": found.action}
    return {"cause": DIFFERENT_LOGS_TEXT, "action": DIFFERENT_LOGS_ADVICE}


def find_leader_and_quorum_problems(report: ClusterHealthReport) -> Iterator[Finding]:
    """Report a cluster without a leader or without a majority of voters, or a node that is cut off from the others."""
    quorum, ports = RaftQuorumStatus(report["cluster"]), report.get("admin_ports", {})
    if quorum.has_leader:
        return
    if not quorum.has_majority and (others := members_with_another_log(report)):
        own = report["node"]["name"]
        yield build_finding(
            ProblemCode.NODE_CUT_OFF,
            own,
            f"this node has another log than {', '.join(others)}",
            headline=f"node {own} has another log than {', '.join(others)}",
            is_mild=False,
            **_explain_another_log(report),
        )
        return
    if others := _members_reporting_a_leader(report):
        own = report["node"]["name"]
        clock = describe_wrong_clocks(report).get(own, "")
        action = _advise_on_clock(own) if clock else ""
        yield build_finding(
            ProblemCode.NODE_CUT_OFF,
            own,
            "this node cannot reach the other members, which have a leader",
            headline=f"node {own} cannot reach the other members, which have a leader",
            cause=clock,
            action=action,
            advice=f"{action or _REPAIR_NETWORK_ADVICE}. Meanwhile get the cluster's status from another member: "
            f"`kingbus doctor --admin {_shell_quoted_admin_url(report, others[0])}`",
        )
        return
    problem = f"nothing new is stored: {quorum}"
    if quorum.has_majority:
        yield build_finding(
            ProblemCode.NO_LEADER,
            CLUSTER_SUBJECT,
            problem,
            headline=str(quorum),
            advice=AWAIT_ELECTION_ADVICE,
            last_resort=FAILED_ELECTION_ADVICE,
        )
        return
    lost = [name for name in quorum.lost if name in quorum.voters]
    if texts := _advise_on_empty_voters(report, lost):
        yield build_finding(
            ProblemCode.NO_MAJORITY, CLUSTER_SUBJECT, problem, is_mild=False, headline=str(quorum), **texts
        )
        return
    running = [name for name in lost if ports.get(name) in _RUNNING_NODE_PORT_STATES]
    stopped = [name for name in lost if name not in running]
    gone = [name for name in lost if ports.get(name) == "closed"]
    cause, action, last_resort = "", f"start {', '.join(stopped)}", ""
    if len(quorum.voters) - len(stopped) >= quorum.needed:
        cause = f"enough voters run, but this node gets no answer from {', '.join(running)}"
        action = f"{_REPAIR_NETWORK_ADVICE}, or restart a member that hangs"
        if wrong := describe_wrong_clocks(report):
            action = f"synchronize the clocks of this node and of {', '.join(wrong)}"
    elif len(quorum.voters) - len(gone) < quorum.needed:
        last_resort = (
            "If their disks are lost for good: stop the members that are left, run "
            "`kingbus storage recover --force-new-cluster --data-dir DIR` on the most up-to-date "
            "one, and start only that one"
        )
    else:
        action = f"check whether {', '.join(stopped)} run, and the network to them"
        last_resort = "If they are lost for good, see 'A lost majority' in the manual"
    yield build_finding(
        ProblemCode.NO_MAJORITY,
        CLUSTER_SUBJECT,
        problem,
        headline=str(quorum),
        cause=cause,
        action=action,
        last_resort=last_resort,
    )


def check_absent_members(report: ClusterHealthReport) -> Iterator[Finding]:
    """Report members that are down, or that run but do not answer."""
    if _members_reporting_a_leader(report):
        # Do not report the other members as down. They have a Raft leader, so it is the queried node that is
        # partitioned from the cluster.
        return
    rows = build_member_table_rows(report)
    silent = [each["name"] for each in rows if each["state"] == "no answer"]
    quorum = RaftQuorumStatus(report["cluster"], silent)
    no_answer = f"no answer from {', '.join(silent)}"
    for member in rows:
        if member["state"] == "up":
            continue
        if member.get("is_empty"):
            yield _describe_empty_member(report, member["name"], quorum)
            continue
        name, reason = member["name"], member.get("problem") or ""
        port = report.get("admin_ports", {}).get(name)
        texts = {
            "cause": reason,
            "text": f"{name}: does not answer: {reason}" if reason else "",
            "headline": quorum.member_count_text if member["state"] == "down" else no_answer,
        }
        if name in members_with_another_log(report):
            problem, code = "it has another log", ProblemCode.MEMBER_SILENT
            texts = {"headline": f"{name} has another log", **_explain_another_log(report)}
        elif member["state"] != "down":
            problem, code = "it is connected but does not answer", ProblemCode.MEMBER_SILENT
        elif port == "hangs":
            problem, code = "its port is open, but it does not answer", ProblemCode.MEMBER_SILENT
        elif clock := describe_wrong_clocks(report).get(name):
            problem, code = "it runs, but is cut off by its clock", ProblemCode.MEMBER_SILENT
            texts |= {"cause": clock, "text": "", "action": _advise_on_clock(name)}
        elif port in _RUNNING_NODE_PORT_STATES:
            problem, code = "it runs, but is not reached at its peer-url", ProblemCode.MEMBER_SILENT
            texts["action"] = _REPAIR_NETWORK_ADVICE
        else:
            since = f" since {member['since']}" if member.get("since") else ""
            problem, code = f"it is down{since}", ProblemCode.MEMBER_DOWN
            texts["text"] = f"{name}: it is down: {reason}" if reason else ""
            texts |= _advice_for_down_member(member, is_stopped=port == "closed", quorum=quorum)
        found = build_finding(code, name, problem, is_mild=False, **texts)
        yield replace(found, leaves_no_fault_tolerance=quorum.has_no_spare)


def _find_stuck_members(report: ClusterHealthReport) -> dict[str, ProblemData]:
    return {
        name: each for name, each in list_self_reported_problems(report) if each["code"] == ProblemCode.MEMBER_STUCK
    }


def check_stuck_members(report: ClusterHealthReport) -> Iterator[Finding]:
    """Report members that answer, but take nothing from the leader. Such a voter helps no commit."""
    stuck = _find_stuck_members(report)
    quorum = RaftQuorumStatus(report["cluster"], list(stuck))
    for name, problem in stuck.items():
        found = finding_from_member_problem(problem, name, headline=f"member {name} makes no progress")
        yield replace(found, leaves_no_fault_tolerance=name in quorum.voters and quorum.has_no_spare)


def _advice_for_down_member(member: Mapping[str, Any], *, is_stopped: bool, quorum: RaftQuorumStatus) -> dict[str, str]:
    name = member["name"]
    if member.get("has_ended"):
        action, start = f"fix why {name} has ended, then start it", "fix that, then start it"
    elif is_stopped:
        action, start = f"start kingbus on the machine of {name}", "start it"
    else:
        action = f"check the machine of {name}, and the network to it"
        start = "check its machine and the network to it. If it does not run"
    advice = f"{start}: `kingbus run --config FILE`"
    # Suggest `kingbus member replace` or `kingbus member remove` only if the cluster has a leader, because those
    # commands fail without a leader.
    if quorum.has_leader:
        argument = format_shell_arguments(name)
        advice += (
            f". If its disk is lost: `kingbus member replace {argument}`, then start it with an "
            f"empty data-dir. If it is gone for good: `kingbus member remove {argument}`"
        )
    return {"action": action, "advice": advice}


def find_fault_tolerance_problems(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding if the loss of one more node would stop the cluster, because it has only two Raft voters or was
    rebuilt from a single surviving member.
    """
    quorum, status = RaftQuorumStatus(report["cluster"]), report["cluster_status"]
    recovered = [pair for pair in list_self_reported_problems(report) if pair[1]["code"] == ProblemCode.NO_REDUNDANCY]
    if not recovered and (len(quorum.voters) != 2 or not quorum.has_leader):
        return
    action, effect = _advice_to_promote_learner(report, quorum)
    advice = "" if action else ADD_VOTERS_ADVICE.format(via=_shell_quoted_admin_url(report, report["node"]["name"]))
    for name, each in recovered:
        found = build_finding(
            ProblemCode.NO_REDUNDANCY, name, each["text"], is_mild=False, action=action, advice=advice
        )
        yield replace(found, effect=effect)
    if recovered:
        return
    had_more = status is not None and bool(status.get("removed_members"))
    problem = "only two voters are left" if had_more else "it has only two voters"
    found = build_finding(
        ProblemCode.NO_REDUNDANCY,
        CLUSTER_SUBJECT,
        problem,
        is_mild=not had_more,
        headline=problem,
        cause="both voters are needed for a majority, so the failure of either stops the cluster",
        action=action,
        advice=advice,
    )
    yield replace(found, leaves_no_fault_tolerance=True, effect=effect)


def _advice_to_promote_learner(report: ClusterHealthReport, quorum: RaftQuorumStatus) -> tuple[str, Effect]:
    """Return the action that turns a learner into a voter, or "" without a learner, and its effect."""
    coming = [each["name"] for each in build_member_table_rows(report) if each.get("awaits_promotion")]
    learners = [each["name"] for each in report["cluster"] if each["isLearner"]]
    ready = [name for name in learners if name not in quorum.lost]
    if catching_up := [name for name in ready if name in coming]:
        action = f"wait: learner {catching_up[0]} becomes a voter as soon as it has caught up with the leader"
        return action, Effect.WAITS
    if ready:
        return f"kingbus member promote {format_shell_arguments(ready[0])}", Effect.NONE
    if coming:
        action = f"start {coming[0]}: that learner becomes a voter as soon as it has caught up with the leader"
        return action, Effect.NONE
    return "", Effect.NONE


def check_lagging_members(report: ClusterHealthReport) -> Iterator[Finding]:
    """Report members that lag behind the leader by too many bytes or for too long."""
    status, quorum = report["cluster_status"], RaftQuorumStatus(report["cluster"])
    # Check the queried node separately from the member list. A new node that is still copying its data from another
    # member may not appear in its own list yet.
    members = [report["node"], *(status["members"] if status else ())]
    late = {each["name"]: problem for each in members if (problem := _describe_lag(each))}
    stuck = _find_stuck_members(report)
    current = [name for name in quorum.voters if name not in {*late, *stuck, *quorum.lost}]
    for name, problem in late.items():
        if name in stuck:
            continue  # Waiting does not help.
        stalls = name in quorum.voters and len(current) <= quorum.needed
        yield build_finding(
            ProblemCode.MEMBER_BEHIND,
            name,
            f"it is {problem}",
            is_mild=not stalls,
            headline=f"member {name} is {problem}; one more member failure stalls commits",
            advice="wait until `kingbus cluster upgrade-check` says yes, and restart no other member meanwhile. If the "
            "lagging member does not catch up, check its disk and the network to it",
        )


def _describe_lag(member: Mapping[str, Any]) -> str:
    if copy := member.get("copying"):
        return describe_copy_progress(copy["donor"], copy["done_bytes"], copy["total_bytes"], copy["seconds_left"])
    size, seconds = member.get("behind_bytes") or 0, member.get("behind_seconds") or 0
    if size <= MEMBER_LAG_WARNING_BYTES and seconds <= MEMBER_LAG_WARNING_SECONDS:
        return ""
    amount = f"{format_size(size)} and " if size else ""
    return f"{amount}{format_duration_rounded_down(seconds)} behind the leader"


def check_stopped_listeners(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding for each running member whose MySQL port for replicas is closed.

    Nothing is reported if no member has such a port open, unless disconnected replicas need a member to reconnect to.
    """
    status = report["cluster_status"]
    up = [each for each in status["members"] if each["isUp"]] if status else []
    is_needed = status is not None and is_replica_listener_missing(status)
    if not is_needed and not any(each["listener"] for each in up):
        return
    taken = [address for each in up if (address := each["listener"])]
    users = [user for each in up if (user := each.get("listener_user"))]
    for member in up:
        # Do not report a missing listener on a member that has just joined. It publishes its admin URL and its listener
        # for replicas only after it has caught up with the leader.
        is_arriving = member.get("awaits_promotion") and not is_needed
        if not member["listener"] and not is_arriving:
            address = member.get("stopped_listener") or _suggest_replica_listen_address(report, member["name"], taken)
            user = member.get("listener_user") or next(iter(users), "USER")
            # A site whose listeners have had no user needs none now.
            is_known = "listener_user" in member and (taken or member.get("stopped_listener"))
            login = f" --user {quote_shell_word(user)} --password-file FILE"
            yield build_finding(
                ProblemCode.LISTENER_STOPPED,
                member["name"],
                "the member's listener is not running, so no replica can attach to it",
                is_mild=not is_needed,
                headline="no member listens for replicas",
                action=f"kingbus server start --admin {_shell_quoted_admin_url(report, member['name'])} "
                f"--addr {quote_shell_word(address or 'HOST:PORT')}{'' if is_known and not users else login}",
            )


def _suggest_replica_listen_address(report: ClusterHealthReport, name: str, taken: Sequence[str]) -> str:
    """Suggest the host:port on which member `name` should serve MySQL replicas, modelled on the addresses `taken` that
    the other members use. Return "" if those addresses follow no common pattern.
    """
    try:
        hosts = {
            each["name"]: MemberUrl.parse(url).address.host
            for each in report["cluster"]
            for url in each["peerURLs"][:1]
        }
        others = [Address.parse(each) for each in taken]
    except ValueError:
        return ""
    own = hosts.pop(name, None)
    if own is None or own in hosts.values() or len({each.port for each in others}) != 1:
        return ""
    if all(each.host in hosts.values() for each in others):
        return str(Address(host=own, port=others[0].port))
    return taken[0] if all(each.host in _WILDCARD_BIND_ADDRESSES for each in others) else ""


def _shell_quoted_admin_url(report: ClusterHealthReport, name: str) -> str:
    """Return a member's admin URL quoted for a shell, or the placeholder "URL" if it is unknown."""
    urls = next((each["adminURLs"] for each in report["cluster"] if each["name"] == name), None)
    return quote_shell_word(urls[0]) if urls else "URL"


def check_mixed_versions(report: ClusterHealthReport) -> Iterator[Finding]:
    """Report members that run different versions of kingbus."""
    running: dict[str, list[str]] = {}
    for member in report["cluster"]:
        if version := member.get("version"):
            running.setdefault(version, []).append(member["name"])
    if len(running) > 1:
        listed = "; ".join(f"{', '.join(names)}: {each}" for each, names in sorted(running.items()))
        yield build_finding(
            ProblemCode.VERSIONS_DIFFER, CLUSTER_SUBJECT, f"the members run different versions ({listed})"
        )


def _describe_empty_member(report: ClusterHealthReport, name: str, quorum: RaftQuorumStatus) -> Finding:
    """Advise the volume first. A replacement needs a leader, and a member that has never run needs neither."""
    has_run = any(each["name"] == name and each.get("version") for each in report["cluster"])
    mount, effect = f"mount the data volume of {name}", Effect.NONE
    if not quorum.has_leader:
        action = f"{mount}; if {_LOST_MAJORITY}"
    elif has_run:
        action = f"{mount}; if its data is lost: `kingbus member replace {format_shell_arguments(name)}`"
    else:
        action = f"wait: {name} is new, and joins by itself; if it does not, its own status and log say why"
        effect = Effect.WAITS
    problem = "runs on an empty data directory"
    found = build_finding(ProblemCode.MEMBER_EMPTY, name, f"it {problem}", headline=f"{name} {problem}", action=action)
    return replace(found, leaves_no_fault_tolerance=quorum.has_no_spare, effect=effect)


def _advise_on_empty_voters(report: ClusterHealthReport, lost: list[str]) -> dict[str, str]:
    """Return the texts of `no-majority` if any of the `lost` voters is empty, and otherwise none."""
    empty = [each["name"] for each in build_member_table_rows(report) if each.get("is_empty") and each["name"] in lost]
    if not empty:
        return {}
    action = f"mount the data volume of {', '.join(empty)}"
    if others := [name for name in lost if name not in empty]:
        action += f", and start {', '.join(others)} or check the network there"
    cause = f"a node on an empty data directory does not vote: {', '.join(empty)}"
    return {"cause": cause, "action": action, "last_resort": f"If {_LOST_MAJORITY}"}


def describe_wrong_clocks(report: ClusterHealthReport) -> dict[str, str]:
    """Say how wrong each clock is that makes the other members refuse its member's certificate.

    Smaller differences are measured on the members' connections, which such a member lacks.
    """
    own, ports = report["node"]["name"], report.get("admin_ports", {})
    far = {name: by for name, by in report.get("clock_differences", {}).items() if abs(by) >= CLOCK_CUTS_OFF_SECONDS}
    led = [name for name in far if ports.get(name) == "led"]
    if led and not RaftQuorumStatus(report["cluster"]).has_leader:
        # A member that has a leader agrees with a majority, so the queried node is the odd one.
        return {own: _describe_difference(-far[led[0]], led[0])}
    return {name: _describe_difference(by, own) for name, by in far.items()}


def _advise_on_clock(name: str) -> str:
    return f"synchronize the clock of {name}'s machine"


def check_cutting_clocks(report: ClusterHealthReport) -> Iterator[Finding]:
    for name, text in describe_wrong_clocks(report).items():
        yield build_finding(
            ProblemCode.CLOCK_DIFFERS,
            name,
            text,
            cause="members whose clocks are a day apart refuse each other's certificates",
            action=_advise_on_clock(name),
            advice=ProblemCode.CLOCK_DIFFERS.kind.advice,
        )


def _describe_difference(ahead: int, other: str) -> str:
    hours = round(abs(ahead) / 3600)
    amount = f"{hours} hours" if hours < 48 else f"{round(hours / 24)} days"
    return f"its clock is {amount} {'ahead of' if ahead > 0 else 'behind'} that of {other}"
