"""The cluster's users as credentials: for the API, the command line and the SQL prompt alike.

The node that receives the request creates the password and its verifier, and the leader stores the
user. So only the client gets the password itself. `accounts` does the same for SQL statements.
"""

import secrets
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Final

import trio

from kingbus.admin import replies, schema
from kingbus.admin.accounts import (
    USERS_MAX,
    listeners_own,
    verifiers_of,
    with_passwords,
    without_users,
)
from kingbus.admin.errors import BadRequestError, ConflictError, NotFoundError
from kingbus.admin.packing import Forward, packed, unpacked
from kingbus.admin.proposing import propose
from kingbus.admin.roles import Role, right_of, role_of
from kingbus.errors import KingbusError
from kingbus.log import get_logger
from kingbus.membership.cluster import Cluster
from kingbus.node.node import Node
from kingbus.pb.command_pb2 import Command, ServerConfig, User, UserChanges
from kingbus.relay.relays import Relays
from kingbus.sql.users import is_native, new_user
from kingbus.state.accounts import ANY_HOST
from kingbus.state.contents import copy_of
from kingbus.state.relay_state import RelayState

STORE_USER: Final = "/internal/users/store"
CHANGE_USERS: Final = "/internal/users"
_SECRET_BYTES: Final = 24
"""32 characters as text, the maximum for CHANGE REPLICATION SOURCE TO."""

_OF_PASSWORD: Final = (
    "native_verifier",
    "sha2_verifier",
    "sha2_digest",
    "sha2_digest_of",
    "retained",
)

_log = get_logger("admin")


class UserRecords:
    """The leader's part. `lock` is held while users are changed."""

    def __init__(self, *, node: Node, relays: Relays, lock: trio.Lock) -> None:
        self._node = node
        self._relays = relays
        self._lock = lock

    async def create(self, body: object) -> str:
        """Store a new user. Repeating this changes nothing."""
        user = unpacked(body, User())
        async with self._lock:
            state = self._relays.state
            stored = state.users.get(user.name)
            if stored == user:
                return ""
            if stored is not None or user.name in listeners_own(state.servers):
                raise ConflictError(
                    f"user {user.name} exists already",
                    hint=f"for another password: kingbus user set {user.name} --new-password",
                )
            if len(state.users) >= USERS_MAX:
                raise ConflictError(f"there may be {USERS_MAX} users at most")
            await self._propose(user)
            _log.info("user created", user=user.name, rights=",".join(user.rights))
        return ""

    async def change(self, body: object) -> str:
        """Set a user's new rights and verifiers; the rest stays."""
        wanted = unpacked(body, User())
        async with self._lock:
            stored = self._relays.state.users.get(wanted.name)
            if stored is None:
                raise no_user(wanted.name)
            user = copy_of(stored)
            if wanted.rights:
                user.ClearField("rights")
            if wanted.sha2_verifier:
                for former in _OF_PASSWORD:
                    user.ClearField(former)
            user.MergeFrom(wanted)
            if user != stored:
                await self._propose(user)
                _log.info("user changed", user=user.name, rights=",".join(user.rights))
        return ""

    async def _propose(self, user: User) -> None:
        command = Command(user_changes=UserChanges(users=[user]))
        await propose(self._node, self._relays.state, command)


def no_user(name: str) -> NotFoundError:
    """The error if the cluster has no user with this name."""
    return NotFoundError(f"no such user: {name}", hint="kingbus user list")


class NamedUsers:
    """The part of the node that receives the request.

    `states` returns the state of each channel by name.
    """

    def __init__(
        self,
        *,
        cluster: Callable[[], Cluster],
        states: Callable[[], Mapping[str, RelayState]],
        forward: Forward,
        store_server: Callable[[ServerConfig], Awaitable[None]],
    ) -> None:
        self._cluster = cluster
        self._states = states
        self._forward = forward
        self._store_server = store_server

    async def create(self, wanted: schema.CreateUser) -> replies.NewUserData:
        """Create a user; its password is shown only here."""
        number = self._number(wanted.channel)
        password = wanted.password or secrets.token_urlsafe(_SECRET_BYTES)
        user = await _made(wanted.name, password, Role[wanted.role.upper()])
        user.channel = number
        await self._forward("POST", STORE_USER, packed(user))
        return self._told(wanted.name, "" if wanted.password else password)

    async def change(self, wanted: schema.ChangeUser) -> replies.NewUserData:
        """Give a user another role or password; a listener's own user keeps its rights."""
        is_own = self._is_own(wanted.name, wanted.channel)
        if is_own and wanted.role is not None:
            raise ConflictError(
                f"user {wanted.name} is a listener's own",
                hint="its rights change when the listener is started again",
            )
        role = Role[wanted.role.upper()] if wanted.role else None
        password = wanted.password or ""
        if wanted.new_password:
            password = secrets.token_urlsafe(_SECRET_BYTES)
        changed = User(name=wanted.name)
        if password:
            stored = self._states()[""].users.get(wanted.name)
            changed = await _made(wanted.name, password, Role.READ, native=is_native(stored))
            changed.ClearField("rights")
        if role is not None:
            changed.rights.append(right_of(role))
        if is_own:
            user = {"name": wanted.name, "discard": True, **verifiers_of(changed)}
            order = schema.ChangeUsers.model_validate({"action": "password", "users": [user]})
            await self._store_own(partial(with_passwords, order=order))
        else:
            await self._forward("PUT", STORE_USER, packed(changed))
        return self._told(wanted.name, password if wanted.new_password else "", is_own=is_own)

    async def drop(self, wanted: schema.NameUser) -> list[replies.UserData]:
        """Drop a user; returns the remaining users."""
        if self._is_own(wanted.name, wanted.channel):
            await self._store_own(partial(without_users, names={wanted.name}))
            return self.all(wanted.channel)
        order = {"action": "drop", "users": [{"name": wanted.name}]}
        await self._forward("PUT", CHANGE_USERS, order)
        return self.all(wanted.channel)

    def all(self, channel: str = "") -> list[replies.UserData]:
        """The users that may log in, by name; with a channel, only those bound to it."""
        names = {number: name for name, number in self._states()[""].channels.items()}
        users = self._states()[""].users
        found = [
            _data(user, names.get(user.channel, ""))
            for _, user in sorted(users.items())
            if not user.HasField("end")
        ]
        if channel:
            return [each for each in found if each.channel == channel]
        return sorted([*found, *self._of_listeners()], key=lambda each: each.name)

    def administers(self, name: str) -> bool:
        """Whether a user with this name has the role admin, at this node or at another one."""
        return any((each.name, each.role) == (name, str(Role.ADMIN)) for each in self.all())

    def _of_listeners(self) -> Iterable[replies.UserData]:
        """The users with which listeners were started."""
        nodes: dict[tuple[str, str, Role], list[str]] = defaultdict(list)
        for channel, state in self._states().items():
            for member in self._cluster():
                server = state.servers.get(member.id)
                for user in server.users if server is not None else ():
                    nodes[user.name, channel, role_of(user.rights)].append(member.name)
        for (name, channel, role), members in nodes.items():
            yield replies.UserData(
                name=name, role=str(role), channel=channel, listener_of=sorted(members)
            )

    def _is_own(self, name: str, channel: str) -> bool:
        """Whether it is the user of a listener and not of the cluster.

        Raises NotFoundError if it is neither, or not bound to the given channel.
        """
        state = self._states()[""]
        number, user = self._number(channel), state.users.get(name)
        if user is None and not channel:
            return self._of_listener(name)
        if user is None or (number and user.channel != number) or user.HasField("end"):
            raise no_user(name)
        return False

    def _of_listener(self, name: str) -> bool:
        if not any(name in listeners_own(servers) for servers in self._listeners()):
            raise no_user(name)
        return True

    def _listeners(self) -> Iterator[Mapping[int, ServerConfig]]:
        """The listeners of each channel, without those of removed members."""
        members = {member.id for member in self._cluster()}
        for state in self._states().values():
            yield {number: each for number, each in state.servers.items() if number in members}

    async def _store_own(
        self, change: Callable[[Mapping[int, ServerConfig]], Iterable[ServerConfig]]
    ) -> None:
        changed = [config for servers in self._listeners() for config in change(servers)]
        for config in changed:
            await self._store_server(config)

    def _number(self, channel: str) -> int:
        if not channel:
            return 0
        number = self._states()[""].channels.get(channel)
        if number is None:
            raise NotFoundError(f"no such channel: {channel}", hint="kingbus channel list")
        return number

    def _told(self, name: str, password: str, *, is_own: bool = False) -> replies.NewUserData:
        for each in self.all():
            if (each.name, each.host, bool(each.listener_of)) == (name, ANY_HOST, is_own):
                return replies.NewUserData(**dict(each), password=password or None)
        raise no_user(name)  # dropped meanwhile


def _data(user: User, channel: str) -> replies.UserData:
    return replies.UserData(
        name=user.name, host=user.host or ANY_HOST, role=str(role_of(user.rights)), channel=channel
    )


async def _made(name: str, password: str, role: Role, *, native: bool = True) -> User:
    """The stored form. Raises BadRequestError for an unusable password."""
    try:
        make = partial(new_user, name, password, (right_of(role),), native=native)
        return await trio.to_thread.run_sync(make)
    except KingbusError as error:
        raise BadRequestError(f"password: {error}") from error
