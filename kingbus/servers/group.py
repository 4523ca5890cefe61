"""Sources that are members of a replication group, each of which the relay can pull from.

Every member has the whole log, so when one is lost, the relay continues with the next. The member
that the relay pulls from reports the group, which is stored with that source's settings in the log
for later leaders. Plain functions.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.inputs.addresses import Address
from kingbus.pb.command_pb2 import ReceiverSession, SourceConfig

MEMBERS: Final = "replication_group"
FOUND_BY: Final = "replication_group_found_by"
"""The first candidate when the group was found: its members may know it by another address."""
OUTSIDE: Final = "it takes writes outside of its replication group"
PRIMARY: Final = "primary"
SECONDARY: Final = "secondary"
_TEXT_MAX: Final = 1000

_UP: Final = frozenset({"ONLINE", "RECOVERING"})
_OUT: Final = frozenset({"ERROR", "UNREACHABLE"})


@dataclass(frozen=True, slots=True, kw_only=True)
class Group:
    """A replication group as one of its members sees it."""

    members: tuple[str, ...]
    """The addresses of the members that are up."""
    problem: str = ""
    """Why the queried member receives nothing more; "" if it takes part."""
    is_left: bool = False
    """Group replication was stopped there, and it is read-only: it will rejoin, or is no source."""
    is_outside: bool = False
    """It is set up there and does not run, but clients may write: the others never get that."""
    role: str = ""
    """Of the queried member; "" while no primary is known."""
    primaries: tuple[str, ...] = ()
    secondaries: tuple[str, ...] = ()
    """Both have only members that are ONLINE."""


def group_of(
    rows: Iterable[tuple[str, str, int, str]],
    server_uuid: str,
    *,
    read_only: bool,
    name: str,
    primaries: Collection[str] = (),
) -> Group:
    """The group by id, host, port and state of each member; without members if there is none.

    `primaries` are ids in lower case. `name` is the one that is configured at the server. Group
    Replication makes a member read-only when it stops, but not one that is started without it
    (`group_replication_start_on_boot=OFF`).

    A member that was expelled shows its own ERROR, and one that has lost the majority the others as
    UNREACHABLE: both still answer, and look like an idle source.
    """
    found = [row for row in rows if row[3] != "OFFLINE"]
    if not found:
        return Group(members=(), is_left=read_only, is_outside=bool(name) and not read_only)
    problem = ""
    own = [state for uuid, _, _, state in found if uuid.lower() == server_uuid.lower()]
    up = [row for row in found if row[3] in _UP]
    if own and own[0] in _OUT:
        problem = f"it is {own[0]} in its replication group, and receives nothing more"
    elif 2 * len(up) <= len(found):
        problem = "it has lost the majority of its replication group, and receives nothing more"
    members = [str(Address(host=host, port=port)) for _, host, port, _ in up if host and port]
    if not primaries:
        return Group(members=tuple(members), problem=problem)
    online = {
        str(Address(host=host, port=port)): uuid.lower() in primaries
        for uuid, host, port, state in up
        if host and port and state == "ONLINE"
    }
    return Group(
        members=tuple(members),
        problem=problem,
        role=PRIMARY if server_uuid.lower() in primaries else SECONDARY,
        primaries=tuple(each for each, is_primary in online.items() if is_primary),
        secondaries=tuple(each for each, is_primary in online.items() if not is_primary),
    )


def reason_to_leave(group: Group | None, members: Sequence[str], *, is_present: bool = True) -> str:
    """Why to go on with other `members` of the source's group; "" to stay with this one.

    `is_present`: the relay pulled from it last, and knows the members by it.
    """
    if group is None:
        return ""
    others = len(members) - is_present  # the last member may be used alone
    if others > 0:
        if group.is_outside:
            return OUTSIDE
        if group.is_left:
            return "it has left its replication group"
    return group.problem


def with_group(
    variables: Mapping[str, str], group: Group | None, known: Mapping[str, str], *, found_by: str
) -> dict[str, str]:
    """A source's variables, with the state of its group for the log; `known` is the stored
    group.

    A stopped member and a source without this information change nothing. `found_by` is the first
    candidate, for a new group.
    """
    if group is None or group.is_left:
        kept = {MEMBERS, FOUND_BY} & set(known)
        return {**variables, **{name: known[name] for name in kept}}
    if not group.members:
        return dict(variables)
    text = ""
    for member in sorted(group.members):
        if len(text) + len(member) < _TEXT_MAX:
            text += f",{member}" if text else member
    return {**variables, MEMBERS: text, FOUND_BY: known.get(FOUND_BY) or found_by}


def members_of(config: SourceConfig, source: ReceiverSession | None) -> list[str]:
    """The members of the configured source's group, as far as they are known."""
    known = known_group(config, source)
    return known[MEMBERS].split(",") if known else []


def known_group(config: SourceConfig, source: ReceiverSession | None) -> Mapping[str, str]:
    """What the log knows of the configured source's group.

    It does not count once another server is the first candidate, such as a replica of the relay
    that replaces the group.
    """
    if source is None or MEMBERS not in source.variables:
        return {}
    known = {name: source.variables[name] for name in (MEMBERS, FOUND_BY)}
    is_of_it = config.addresses[0] in {known[FOUND_BY], *known[MEMBERS].split(",")}
    return known if is_of_it else {}


def candidates_of(config: SourceConfig, source: ReceiverSession | None) -> list[str]:
    """The stored candidates, and then the other members of their group."""
    return list(dict.fromkeys([*config.addresses, *members_of(config, source)]))
