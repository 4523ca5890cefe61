"""Decides whose the relay's generated users are: which go with a server, and which a copy has borrowed. No I/O.

The cluster does not record who has created a user, and an operator may have named one `replica_9` too. So a name
alone is never a reason to drop a user. It takes a server of that `server_id`, and a doubtful user is only named.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from kingbus.base.texts import format_instance_add_command, quote_shell_word
from kingbus.failover.shared.relay_users import REPLICA_USER_PREFIX

GeneratedUsers = Mapping[str, int]
"""The result of `find_generated_users`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Holder:
    """A database server, as far as its logins at the relay are known."""

    address: str
    identity: str = ""
    server_id: int = 0
    """0 if it is unknown."""
    users: frozenset[str] | None = None
    """The users of its channels, or None if it could not be asked."""
    is_promoted: bool = False
    """Whether it has become the source, and so has a user without a channel."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Departure:
    dropped: Sequence[str] = ()
    notes: Sequence[str] = ()


def is_borrowed(user: str, server_id: int, others: Sequence[Holder], generated: GeneratedUsers) -> bool:
    """Tell whether the server `server_id` logs in with another one's user, and can get its own without harm."""
    owner = generated.get(user, server_id)
    # Operators also count their replicas from 1, so a server's own name may be another's login.
    own = {name for name, number in generated.items() if number == server_id}
    if owner == server_id or not own.isdisjoint(_collect_used(others)):
        return False
    return any(
        user in (each.users or ()) or (not own and (each.users is None or each.is_promoted))
        for each in others
        if each.server_id == owner
    )


def list_unclaimed(staying: Sequence[Holder], generated: GeneratedUsers) -> dict[str, int]:
    """Select the users that none of these servers logs in with, or is known to have the `server_id` of."""
    used, numbers = _collect_used(staying), {each.server_id for each in staying}
    return {name: number for name, number in generated.items() if name not in used and number not in numbers}


def judge_departure(
    leaving: Sequence[Holder],
    staying: Sequence[Holder],
    generated: GeneratedUsers,
    readers: Collection[str],
    *,
    new_ids: Collection[int] = (),
) -> Departure:
    """Choose the users that go with the servers `leaving`.

    `readers` has the identities of all replicas and connectors that the relay knows, attached or away. `new_ids` are
    those of the empty servers that take their places, and would inherit the users of these numbers.
    """
    unclaimed, gone = list_unclaimed(staying, generated), {each.server_id for each in leaving}
    unknown = [each for each in leaving if not each.server_id]
    doubted = {number for number in unclaimed.values() if unknown and number not in gone}
    has_strangers = not set(readers) <= {each.identity for each in (*leaving, *staying)}
    silent = [each.address for each in staying if each.users is None]
    # By elimination: each server that has read from the relay had a login, and nobody else is left to own these.
    if not (has_strangers or silent) and len(doubted) <= sum(each.identity in readers for each in unknown):
        gone |= doubted
    theirs = [name for name, number in unclaimed.items() if number in gone or number in new_ids]
    # A server that does not answer may be a copy with the same login, unless it has a user of its own.
    owners = {number for name, number in generated.items() if name.startswith(REPLICA_USER_PREFIX)}
    copies = [each.address for each in staying if each.users is None and each.server_id not in owners]
    dropped = [name for name in theirs if not copies or unclaimed[name] in new_ids]
    notes = [
        f"the relay's user {name} stays, because {copies[0]} does not answer and may share it. "
        f"If it does not: {advise_drop(name)}"
        for name in theirs
        if name not in dropped
    ]
    notes += [
        f"if {' or '.join(each.address for each in unknown)} had the server_id {number}, the server that has left can "
        f"still read until you drop its user: {advise_drop(name)}"
        for name, number in unclaimed.items()
        if number in doubted and name not in theirs
    ]
    notes += [
        f"the relay's user {name} stays, because {each.address} logs in with it too. So the server that has left can "
        f"still read until you run: {advise_drop(name)} && {format_instance_add_command(each.address)}"
        for each in staying
        for name in sorted(each.users or ())
        if generated.get(name) in gone - {each.server_id}
    ]
    return Departure(dropped=dropped, notes=notes)


def advise_drop(user: str) -> str:
    return f"kingbus user drop {quote_shell_word(user)}"


def _collect_used(servers: Sequence[Holder]) -> set[str]:
    return {name for each in servers for name in each.users or ()}
