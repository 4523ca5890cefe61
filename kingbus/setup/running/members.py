"""Plans how the cluster gets the folder's nodes, with a majority after each step. No I/O.

A new node joins as a learner, and gets a vote before any other member loses one.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.setup.folder.site import Changes, SetupError
from kingbus.setup.running.nodes import NotYetError
from kingbus.setup.running.steps import Action, Step

_VOTERS: Final = (5, 3)


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    name: str
    id: str = ""
    host: str = ""
    is_up: bool = True
    votes: bool = True
    """Also true for a replacement, which gets its vote once it has caught up."""
    is_leader: bool = False
    has_usual_addresses: bool = True
    """Whether a bundle could describe it."""
    listener: str = ""
    """The address that replicas dial."""
    version: str = ""
    reserve: int = 0


def select_leaving(changes: Changes, members: Mapping[str, Member]) -> list[Member]:
    return [each for each in members.values() if changes.retired_members.get(each.name) == each.id]


def plan_members(changes: Changes, members: Mapping[str, Member], *, moves_replicas: bool = True) -> list[Step]:
    """Return the steps in their order, or raise SetupError if the cluster could not bear them."""
    if not (changes.new_nodes or changes.retired_members):
        return []
    steps, joined = list(_list_joins(changes, members)), dict(members)
    for name in (step.address for step in steps):
        joined[name] = Member(name=name, votes=name in members and members[name].votes)
    leaving = select_leaving(changes, members)
    staying = [each for each in joined.values() if each not in leaving]
    chosen = _choose_voters(changes, staying)
    steps += [Step(Action.PROMOTE, e.name, f"give the node {e.name} a vote") for e in chosen if not e.votes]
    voters = {*chosen, *(each for each in joined.values() if each.votes)}
    losing = [*(each for each in staying if each.votes and each not in chosen), *leaving]
    for each in sorted(losing, key=lambda each: each.is_up):
        voters.discard(each)
        _require_majority(each, sorted(voters, key=lambda each: each.name))
        if each in leaving:
            text = f"move the replicas off the node {each.name}, and remove it from the cluster"
            text = text if moves_replicas else f"remove the node {each.name} from the cluster"
            steps.append(Step(Action.RETIRE_NODE, each.name, text))
        else:
            text = f"make the node {each.name} a learner, which leaves {len(chosen)} voters"
            steps.append(Step(Action.DEMOTE, each.name, text))
    if len(chosen) < min(_VOTERS) <= len(joined) and any(each.is_up and each.votes for each in leaving):
        raise SetupError(
            f"without {', '.join(each.name for each in leaving)}, the loss of one more node would lose the majority, "
            "and stop all commits",
            hint="add a machine in the same `kingbus setup update`, with --add HOST or --add-node HOST",
        )
    return steps


def _list_joins(changes: Changes, members: Mapping[str, Member]) -> Iterator[Step]:
    for name in changes.new_nodes:
        found = members.get(name)
        if found is None:
            yield Step(Action.JOIN, name, f"add the node {name} to the cluster")
        elif found.id != changes.lost_members.get(name):
            if not (found.is_up and found.listener):
                yield Step(Action.JOIN, name, f"wait until the new node {name} has caught up")
        elif not found.is_up:
            yield Step(Action.JOIN, name, f"replace the lost member {name} by the blank node there")


def _choose_voters(changes: Changes, staying: Sequence[Member]) -> list[Member]:
    """Keep the present voters where possible. Of too many, those that are down lose their votes first."""
    voters = sorted((each for each in staying if each.votes), key=lambda e: (not e.is_up, not e.is_leader, e.name))
    learners = sorted(
        (each for each in staying if each.is_up and not each.votes),
        key=lambda each: (each.name not in changes.new_nodes, each.name),
    )
    is_replacement = not changes.retired_members and set(changes.new_nodes) <= set(changes.lost_members)
    if is_replacement and len(voters) >= min(_VOTERS):
        # The votes stay as the operator has set them. An interrupted replacement may have lost one.
        return voters + [each for each in learners[: 1 - len(voters) % 2] if each.name in changes.new_nodes]
    able = voters + learners
    return able[: count_voters(len(able)) if len(able) >= min(_VOTERS) else max(len(voters), 1)]


def count_voters(nodes: int) -> int:
    return next((count for count in _VOTERS if count <= nodes), nodes)


def _require_majority(losing: Member, voters: Sequence[Member]) -> None:
    if not voters:
        raise SetupError(f"{losing.name} is the last node", hint="to take kingbus out, see docs/operating/removal.md")
    down = [each.name for each in voters if not each.is_up]
    if 2 * len(down) >= len(voters):
        raise NotYetError(
            f"without {losing.name}, the cluster would lose its majority, because {', '.join(down)} is down",
            hint=f"first start {down[0]}, or replace or retire it",
        )
