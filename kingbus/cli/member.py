"""Defines the `kingbus member` subcommands, which list, add, replace and remove the nodes of the Raft cluster."""

import contextlib
import time
from collections.abc import Iterator, Sequence
from http import HTTPStatus
from typing import Annotated

import typer

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.admin.health.shrinking import ShrinkRefusedError, plan_shrinking
from kingbus.base.api_types import AddMember, MemberData, ReplaceMember, UpdateMember
from kingbus.base.texts import format_shell_arguments
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, JsonOutputOption, TokenFileOption
from kingbus.cli.common.output import print_stdout, report_change, show_json, show_table
from kingbus.cli.common.work_left import START_LISTENER_COMMAND, list_steps_for_replicas, print_remaining_steps

_MEMBER_TABLE_COLUMNS = {
    "name": "NAME",
    "Id": "ID",
    "role": "ROLE",
    "peerURLs": "PEER URLS",
    "adminURLs": "ADMIN URLS",
    "version": "VERSION",
    "isUp": "UP",
}
_KEEP_PATIENCE_SECONDS = 10.0
"""How long `member keep` waits for an election, or for a member that restarts or catches up, before it refuses."""
_PASSING_STATUSES = frozenset({HTTPStatus.CONFLICT, HTTPStatus.SERVICE_UNAVAILABLE})
MemberNameArgument = Annotated[str, typer.Argument(help="The member's name, or its id.")]
PeerUrlOption = Annotated[str, typer.Option("--peer-url", help="The URL at which the other members reach this member.")]


def show_members(members: Sequence[MemberData], *, as_json: bool) -> None:
    """Print the cluster members as a table or as JSON. Which member is the leader, and which members are up, is shown
    only if `members` came from `GET /cluster`.
    """
    if as_json:
        show_json(members)
        return
    show_table([{**member, "role": _describe_raft_role(member)} for member in members], _MEMBER_TABLE_COLUMNS)


def _describe_raft_role(member: MemberData) -> str:
    return "learner" if member["isLearner"] else "leader" if member.get("isLeader") else "voter"


def _print_members_after_change(api: AdminClient, members: Sequence[MemberData], *, as_json: bool) -> None:
    if not as_json:
        # Fetch the member list again, because only `GET /cluster` says which member is the leader. Ignore a failure,
        # because the contacted node may just have been removed.
        with contextlib.suppress(AdminApiError):
            members = api.get_cluster()
    show_members(members, as_json=as_json)


def list_members(
    admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None, as_json: JsonOutputOption = False
) -> None:
    """List the members, their roles and whether they are up."""
    with create_admin_client(admin, token_file) as api:
        show_members(api.get_cluster(), as_json=as_json)


def add(
    name: Annotated[str, typer.Argument(help="Name of the new member.")],
    peer_url: PeerUrlOption,
    admin_url: Annotated[str | None, typer.Option(help="The new member's admin URL.")] = None,
    learner: Annotated[bool, typer.Option("--learner", help="Add it as a learner, without a vote.")] = False,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Add a member. Afterwards, start its node with `initial-cluster-state: existing`.

    Until the new member has connected, anyone who presents its member id is given the cluster's secret key. So start
    the node right away, or configure it with the cluster-key-file. `kingbus join` adds and starts a node in one step.
    """
    body: AddMember = {"name": name, "peer_url": peer_url, "learner": learner}
    if admin_url is not None:
        body["admin_url"] = admin_url
    with create_admin_client(admin, token_file) as api:
        _print_members_after_change(api, api.post_members(body), as_json=as_json)
    report_change(f"added {name} as a {'learner' if learner else 'voter'}", as_json=as_json)
    if not as_json:
        listen = f"start its listener, unless its configuration does: {START_LISTENER_COMMAND}"
        steps = [_instruction_to_start_new_member(name), listen]
        if learner:
            promotion = f"kingbus member promote {format_shell_arguments(name)}"
            steps.append(f"if the learner is to vote, promote it once it has caught up: `{promotion}`")
        print_remaining_steps(steps)


def promote(
    name: MemberNameArgument,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Give a non-voting member (learner) a vote, once it has caught up with the leader."""
    with create_admin_client(admin, token_file) as api:
        _print_members_after_change(api, api.post_members_promote({"name": name}), as_json=as_json)
    report_change(f"{name} is a voter now", as_json=as_json)


def update(
    name: MemberNameArgument,
    peer_url: PeerUrlOption,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Change a member's peer URL."""
    body: UpdateMember = {"name": name, "new_peer_url": peer_url}
    with create_admin_client(admin, token_file) as api:
        _print_members_after_change(api, api.put_members(body), as_json=as_json)
    report_change(f"{name} has the peer URL {peer_url} now", as_json=as_json)
    if not as_json:
        print_remaining_steps([f"restart {name} soon, with that URL in `peer-url` and `initial-cluster`"])


def remove(
    name: MemberNameArgument,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Remove a member. Its node stops, and its data directory cannot be used again.

    Guards move its recorded replicas to other nodes first. The command names the replicas that you may have to move.
    """
    with create_admin_client(admin, token_file) as api:
        steps = list_steps_for_replicas(api, name)
        _print_members_after_change(api, api.delete_members({"name": name}), as_json=as_json)
    report_change(f"removed {name} from the cluster", as_json=as_json)
    print_remaining_steps(steps if as_json else [*steps, *_manual_steps_after_remove(name)])


def keep(
    names: Annotated[list[str], typer.Argument(metavar="NAME...", help="The names or ids of the members that stay.")],
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Remove all members but these, one at a time. Their nodes stop.

    Everything is checked first: before a running voter is removed, every voter that stays must be up and have caught
    up. The leadership and the readers move to other members. Repeating the command is harmless.
    """
    with create_admin_client(admin, token_file) as api:
        members, steps = api.get_members(), list[str]()
        for name, for_replicas, left in _remove_other_members(api, names):
            report_change(f"removed {name} from the cluster", as_json=as_json)
            members, steps = left, steps + for_replicas
        _print_members_after_change(api, members, as_json=as_json)
    report_change("the cluster has no other member", as_json=as_json)
    print_remaining_steps(steps)


def _remove_other_members(api: AdminClient, names: Sequence[str]) -> Iterator[tuple[str, list[str], list[MemberData]]]:
    """Remove members, and yield for each its name, the steps for its replicas, and the members that are left."""
    asked, deadline = api.get_status()["name"], None
    while True:
        try:
            plan = plan_shrinking(api.get_cluster_status(), names, asked=asked)
            if plan.new_leader:
                api.post_leader_transfer({"name": plan.new_leader})
            for member in plan.removals:
                steps = list_steps_for_replicas(api, member["name"], leaving=[each["name"] for each in plan.removals])
                yield member["name"], steps, api.delete_members({"name": member["name"], "id": member["Id"]})
                deadline = None
        except (ShrinkRefusedError, AdminApiError) as error:
            may_pass = error.may_pass if isinstance(error, ShrinkRefusedError) else error.status in _PASSING_STATUSES
            deadline = deadline or time.monotonic() + _KEEP_PATIENCE_SECONDS
            if not may_pass or time.monotonic() >= deadline:
                raise
            time.sleep(1)
        else:
            return


def replace(
    name: MemberNameArgument,
    new_name: Annotated[
        str | None, typer.Argument(help="Name of the replacement: a new member or an existing learner.")
    ] = None,
    peer_url: Annotated[
        str | None, typer.Option("--peer-url", help="Where the other members reach a new member.")
    ] = None,
    admin_url: Annotated[str | None, typer.Option(help="The new member's admin URL.")] = None,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Replace a member that lost its data. Afterwards, start its node on an empty directory.

    With NEW_NAME, replace a voter by another member, or by a learner that has caught up. Without NEW_NAME, the member
    must be down, and repeating the command is harmless.
    """
    body: ReplaceMember = {"name": name}
    if new_name is not None:
        body["new_name"] = new_name
    if peer_url is not None:
        body["peer_url"] = peer_url
    if admin_url is not None:
        body["admin_url"] = admin_url
    with create_admin_client(admin, token_file) as api:
        steps = list_steps_for_replicas(api, name) if new_name else []
        _print_members_after_change(api, api.post_members_replace(body), as_json=as_json)
        if not as_json:
            report_change(f"{name} is replaced" if new_name is None else f"{new_name} replaces {name}")
            steps += _manual_steps_after_replace(api, name, new_name, peer_url)
    print_remaining_steps(steps)


def _manual_steps_after_replace(
    api: AdminClient, name: str, new_name: str | None, peer_url: str | None
) -> Iterator[str]:
    successor, found = new_name or name, None
    with contextlib.suppress(AdminApiError):
        members = api.get_cluster_status()["members"]
        found = next((member for member in members if member["name"] == successor), None)
    if new_name is None:
        address = f", but with peer-url {peer_url}" if peer_url else ""
        yield (
            f"start its node on an empty data directory, with the replaced member's configuration{address}; "
            "if it already waits there, it joins by itself"
        )
    elif found is None or not found["isUp"]:
        yield _instruction_to_start_new_member(new_name)
    # Tell the operator to start the listener for replicas if the new member may lack one. A replacement inherits the
    # old member's listener settings only if it has the same name and the old member was not removed first.
    if found is None:
        yield f"if `kingbus status` shows no listener for {successor}: {START_LISTENER_COMMAND}"
    elif not found["listener"]:
        yield (
            "It has no listener for replicas; unless the new member's configuration has one, "
            f"start one: {START_LISTENER_COMMAND}"
        )
    if new_name is not None:
        yield from _manual_steps_after_remove(name)
    yield f"wait until {successor} is up and has caught up: `kingbus status`"


def _instruction_to_start_new_member(name: str) -> str:
    return (
        f"start {name} at once, on an empty data directory, with `initial-cluster-state: existing` "
        "and all members in `initial-cluster`"
    )


def _manual_steps_after_remove(name: str) -> Iterator[str]:
    yield f"disable the service of {name}; its data directory cannot be used again"
    yield f"take {name} out of proxies, scrape targets and replicas that name only its address"


def transfer_leader(
    name: Annotated[str, typer.Argument(help="New leader (default: the most up-to-date voter).")] = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Transfer leadership to another voter."""
    with create_admin_client(admin, token_file) as api:
        leader = api.post_leader_transfer({"name": name})
    if as_json:
        show_json(leader)
    else:
        print_stdout(f"{leader['name']} leads")
