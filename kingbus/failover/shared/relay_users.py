"""Chooses the names of the replication users that kingbus commands create on the relay. This module does no I/O.

The relay's channels, one for each source, share one list of users, and the user determines which source's binlog a
replica receives. Separate shards often use the same server IDs, so names include the channel too. Reusing another
channel's user would lock out its replica, and send the new replica the wrong shard's transactions.
"""

import re
from collections.abc import Collection
from hashlib import sha256
from typing import Final

from kingbus.base.api_types import UserData
from kingbus.base.errors import KingbusError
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
