"""Chooses the names of the replication users that kingbus commands create on the relay, and decides whose they are:
which go with a server, and which a copy has borrowed. This module does no I/O.

The relay's channels, one for each source, share one list of users, and the user determines which source's binlog a
replica receives. Separate shards often use the same server IDs, so names include the channel too. Reusing another
channel's user would lock out its replica, and send the new replica the wrong shard's transactions.

The cluster does not record who has created a user, and an operator may have named one `replica_9` too. So a name alone
is never a reason to drop a user. It takes a server of that `server_id`, and a doubtful user is only named.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from kingbus.base.api_types import UserData
from kingbus.base.errors import KingbusError
from kingbus.base.texts import format_instance_add_command, quote_shell_word
from kingbus.failover.shared.setup_site import name_interim
from kingbus.mysql.protocol.constants import PROBE_USER_PREFIX

REPLICA_USER_PREFIX: Final = "replica_"
"""The name prefix of the user that kingbus creates on the relay for each replica, as in `replica_2` for server_id 2."""
PROMOTION_USER_PREFIX: Final = "promotion_"
"""The name prefix of the temporary user with which a replica fetches missing transactions from the relay while it is
being promoted to source.
"""
USE_EXISTING_USER_HINT: Final = "name one with --replica-user"
"""The error hint for an operator whose API account may not create a replication user at the relay: name an existing
user instead.
"""

_USER_NAME_CHARS_MAX: Final = 32
"""MySQL's limit for the name of a user."""
_PREFIX_AND_ID: Final = re.compile(f"({REPLICA_USER_PREFIX}|{PROMOTION_USER_PREFIX}|{PROBE_USER_PREFIX})([1-9][0-9]*)")
GeneratedUsers = Mapping[str, int]
"""The result of `find_generated_users`."""


def choose_replication_user_name(prefix: str, server_id: int, channel: str, users: Collection[UserData]) -> str:
    """Choose the name of the user with which the database server `server_id` replicates from the relay, avoiding
    clashes with the existing `users`.

    The name is, for example, `replica_2` in the default channel and `replica_2_orders` in the channel `orders`. A user
    created earlier for the same server and channel is reused, even if kingbus 0.4.0 named it without the channel.
    Raises KingbusError if all possible names are taken.
    """
    short, names = f"{prefix}{server_id}", _list_names(prefix, server_id, channel)
    for name in (*names, short):
        accounts = [user for user in users if user["name"] == name]
        if accounts and all(_is_reusable_as_replica_user(user, channel) for user in accounts):
            return name
    taken = {user["name"] for user in users}
    if free := [name for name in names if name not in taken]:
        return free[0]
    raise KingbusError(
        f"no replication user can be created: the relay's users {' and '.join(names)} exist "
        "already, and serve another purpose",
        hint=USE_EXISTING_USER_HINT,
    )


def _list_names(prefix: str, server_id: int, channel: str) -> list[str]:
    short = f"{prefix}{server_id}"
    hashed = f"{short}_{sha256(channel.encode()).hexdigest()[:8]}"
    usual = f"{short}_{channel}" if channel else short
    return [name for name in (usual, hashed) if len(name) <= _USER_NAME_CHARS_MAX]


def parse_server_id(name: str, channel: str) -> int:
    """Return the `server_id` for which kingbus generates exactly this name, also as a temporary one, or else 0."""
    if not (found := _PREFIX_AND_ID.match(name)):
        return 0
    names = [found[0], *_list_names(found[1], int(found[2]), channel)]
    return int(found[2]) if name in {*names, *map(name_interim, names)} else 0


def find_generated_users(users: Collection[UserData], channel: str) -> dict[str, int]:
    """Map the users that kingbus may have generated to their `server_id`. An operator's user can look the same."""
    other = {user["name"] for user in users if not _is_reusable_as_replica_user(user, channel)}
    names = sorted({user["name"] for user in users} - other)
    return {name: number for name in names if (number := parse_server_id(name, channel))}


def _is_reusable_as_replica_user(user: UserData, channel: str) -> bool:
    """Return whether an existing relay user can be taken over as a replica's user. It must look like a user that
    kingbus creates: the role `replication` on this channel, any host, and no table filter or other option.
    """
    has_options = user.get("tables") or user.get("queries_as") or user.get("listener_of")
    kind = user["channel"], user["role"], user.get("host", "%")
    return kind == (channel, "replication", "%") and not has_options


def is_generated_replica_user(name: str, server_id: int) -> bool:
    """Return whether `name` is a user name that `choose_replication_user_name` generates for the replica with this
    server id.
    """
    short = f"{REPLICA_USER_PREFIX}{server_id}"
    return name == short or name.startswith(f"{short}_")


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
