"""Logins to the admin API with the accounts of the SQL prompt: name and password.

A password is first compared with the stored digests for fast logins. Otherwise the check takes 50
ms in a thread; after a successful login, the next ones are fast.
"""

import secrets
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

import trio

from kingbus.accounts.roles import Caller, role_of
from kingbus.accounts.users import ADMIN, REPLICATION, ServerUser, Users
from kingbus.admin.common.catch_up import LaggingError
from kingbus.admin.users.plan import users_at
from kingbus.mysql import auth
from kingbus.pb.command_pb2 import ServerConfig, User
from kingbus.security.requirement import PLAIN, Secured


class Logins:
    """The accounts. `users` returns the cluster's users, `listener` this node's own listener with
    its users, `channels` the number of each channel by name.
    """

    def __init__(
        self,
        *,
        users: Callable[[], Mapping[str, User]],
        listener: Callable[[], ServerConfig | None],
        channels: Callable[[], Mapping[str, int]],
        catch_up: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
        knows_accounts: Callable[[], Awaitable[bool]] | None = None,
    ) -> None:
        """`catch_up` waits until `users` returns the present users. `knows_accounts` says
        whether they are recent enough for a login, and needs no leader.
        """
        self._knows_accounts = knows_accounts
        self.catch_up = catch_up
        self._stored = users
        self._listener = listener
        self._channels = channels
        self._users = Users()
        self._seen: tuple[object, object] = (None, None)
        self._hashing = trio.Lock()  # strangers must not keep more than one core busy

    async def require_recent(self) -> None:
        """Raise LaggingError while this node is too far behind to know the current accounts."""
        if self._knows_accounts is not None and not await self._knows_accounts():
            raise LaggingError(
                "this node is catching up, and does not know the present accounts yet",
                hint="ask another one",
            )

    def knows(self, name: str) -> bool:
        """Whether there is an account of this name."""
        self._follow()
        return self._users.knows(name)

    def have_administrator(self) -> bool:
        """Whether any account has the role admin."""
        self._follow()
        return self._users.have(ADMIN)

    async def check(
        self, name: str, password: str, *, host: str, client: Secured = PLAIN
    ) -> Caller | None:
        """The account; None for a wrong password, and if it is not for this host or needs TLS."""
        self._follow()
        user, given = self._users.find(name, host), password.encode()
        account = self._users.account(name, user)
        if not 0 < len(given) <= auth.PASSWORD_BYTES_MAX:
            is_right = False
        elif not (is_right := _is_fast(account, given)):
            # Even if there is a digest, because the time must not reveal which names exist.
            async with self._hashing:
                is_right = await trio.to_thread.run_sync(self._users.check_password, account, given)
        # A recovery's user sees only part of the log, which the API does not support.
        if user is None or not is_right or user.end is not None or not user.require.is_met(client):
            return None
        self._users.remember(user, given)
        return self._caller(user)

    def certified(self, client: Secured, *, host: str) -> Caller | None:
        """The account that a verified certificate names, if it needs no password as well."""
        if not client.name:
            return None
        self._follow()
        user = self._users.find(client.name, host)
        if user is None or not _is_enough(user) or not user.require.is_met(client):
            return None
        return self._caller(user)

    def accept_certificates(self, names: Iterable[str]) -> bool:
        """Whether somebody may use the API with a certificate of one of these names.

        The accounts of replicas that require one do not count.
        """
        self._follow()
        named = (user for name in names for user in self._users.named(name))
        return any(_is_enough(user) or user.rights - {REPLICATION} for user in named)

    def _caller(self, user: ServerUser) -> Caller:
        return Caller(
            account=user.name,
            role=role_of(user.rights),
            channel=self._channel_of(user.channel),
            is_filtered=bool(user.tables),
        )

    def _channel_of(self, number: int) -> str:
        if not number:
            return ""
        names = {each: name for name, each in self._channels().items()}
        return names.get(number, f"number {number}")  # it stays bound to a removed channel

    def _follow(self) -> None:
        """Use the present users of the log, which are replaced at each change."""
        users, listener = self._stored(), self._listener()
        if self._seen[0] is not users or self._seen[1] is not listener:
            own: Sequence[User] = listener.users if listener is not None else ()
            self._users.replace(users_at(users, own, 0))
            self._seen = users, listener


def _is_enough(user: ServerUser) -> bool:
    """Whether a certificate stands for the account's password.

    As in MySQL, an account that requires a certificate needs the password, too.
    """
    return user.end is None and not user.require.needs_certificate


def _is_fast(account: auth.Account, password: bytes) -> bool:
    """Whether a digest for fast logins confirms the account's password."""
    digest = auth.sha2_fast_digest(password)
    known = (each.fast_digest for each in account.with_retained)
    return any(each is not None and secrets.compare_digest(digest, each) for each in known)
