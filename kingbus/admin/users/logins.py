"""Checks logins to the admin API, which use the same names and passwords as the SQL prompt.

A password is first compared with the stored digests for fast logins. If none matches, the full check takes 50 ms in a
thread. After a successful login, further logins are fast.
"""

import secrets
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

import trio

from kingbus.admin.common.proposals import NodeLaggingError
from kingbus.admin.users.plan import list_users_for_listener
from kingbus.base.pb.command_pb2 import ServerConfig, User
from kingbus.base.security.requirement import NO_TLS_CONNECTION, ConnectionTlsProperties
from kingbus.mysql.protocol import auth
from kingbus.relay.accounts.roles import AdminApiCaller, highest_role_for_rights
from kingbus.relay.accounts.users import ADMIN, REPLICATION, RelayUserAccount, UserDirectory


class AdminApiAccountChecker:
    """Checks user names, passwords and client certificates for the admin API.

    `users` returns the cluster-wide accounts. `listener` returns the configuration of this node's port for replicas,
    which holds the accounts from `kingbus server start`. `channels` maps replication channel names to numbers.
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
        """Set up authentication for the admin API.

        `catch_up` waits until this node has applied the latest account changes from the Raft leader. `knows_accounts`
        returns whether this node's accounts are recent enough for a login, and works without a leader.
        """
        self._knows_accounts = knows_accounts
        self.catch_up = catch_up
        self._stored = users
        self._listener = listener
        self._channels = channels
        self._users = UserDirectory()
        self._seen: tuple[object, object] = (None, None)
        # The lock allows only one password hash at a time, so that unauthenticated clients cannot occupy more than one
        # core.
        self._hashing = trio.Lock()

    async def require_up_to_date_accounts(self) -> None:
        """Raise NodeLaggingError while this node is too far behind to know the current accounts."""
        if self._knows_accounts is not None and not await self._knows_accounts():
            raise NodeLaggingError(
                "this node is catching up, and does not know the present accounts yet", hint="ask another node"
            )

    def has_user_named(self, name: str) -> bool:
        """Return whether there is an account with this name."""
        self._refresh_users()
        return self._users.has_user_named(name)

    def has_admin_account(self) -> bool:
        """Return whether any account has the role admin."""
        self._refresh_users()
        return self._users.any_user_has_right(ADMIN)

    async def authenticate_password(
        self, name: str, password: str, *, host: str, client: ConnectionTlsProperties = NO_TLS_CONNECTION
    ) -> AdminApiCaller | None:
        """Authenticate an admin API request by user name and password, and return the caller with its role.

        Return None if the password is wrong, the account does not allow this client address, or its TLS requirement is
        not met.
        """
        self._refresh_users()
        user, given = self._users.find_account_for_login(name, host), password.encode()
        account = self._users.build_auth_account(name, user)
        if not 0 < len(given) <= auth.PASSWORD_BYTES_MAX:
            is_right = False
        elif not (is_right := _matches_sha2_fast_auth_digest(account, given)):
            # The fast digest did not match, so do the slow password check. Do it in every such case, so that the
            # response time does not reveal which users exist.
            async with self._hashing:
                is_right = await trio.to_thread.run_sync(self._users.is_password_correct, account, given)
        # Also refuse the temporary user of a point-in-time recovery, because it may see only a part of the binary log,
        # which the API cannot enforce.
        if user is None or not is_right or user.end is not None or not user.require.is_met_by_connection(client):
            return None
        self._users.cache_fast_auth_digest(user, given)
        return self._caller_for_user(user)

    def certified(self, client: ConnectionTlsProperties, *, host: str) -> AdminApiCaller | None:
        """Authenticate by client certificate: return the account that the verified certificate names, or None if there
        is no such account or it also needs a password.
        """
        if not client.name:
            return None
        self._refresh_users()
        user = self._users.find_account_for_login(client.name, host)
        if user is None or not _can_certificate_replace_password(user) or not user.require.is_met_by_connection(client):
            return None
        return self._caller_for_user(user)

    def accepts_any_certificate_name(self, names: Iterable[str]) -> bool:
        """Return whether a client certificate for one of these names would give access to the admin API.

        Accounts that may only replicate and that require a certificate do not count.
        """
        self._refresh_users()
        named = (user for name in names for user in self._users.named(name))
        return any(_can_certificate_replace_password(user) or user.rights - {REPLICATION} for user in named)

    def _caller_for_user(self, user: RelayUserAccount) -> AdminApiCaller:
        return AdminApiCaller(
            user_name=user.name,
            role=highest_role_for_rights(user.rights),
            channel=self._channel_name_for_number(user.channel),
            has_table_filter=bool(user.tables),
        )

    def _channel_name_for_number(self, number: int) -> str:
        if not number:
            return ""
        names = {each: name for name, each in self._channels().items()}
        # Return a placeholder name for a removed channel, so that the account stays bound to it and gains no access to
        # other channels.
        return names.get(number, f"number {number}")

    def _refresh_users(self) -> None:
        """Rebuild the login lookup table if the accounts in the Raft log have changed. Every change replaces the
        accounts mapping, so comparing object identity is enough.
        """
        users, listener = self._stored(), self._listener()
        if self._seen[0] is not users or self._seen[1] is not listener:
            own: Sequence[User] = listener.users if listener is not None else ()
            self._users.replace(list_users_for_listener(users, own, 0))
            self._seen = users, listener


def _can_certificate_replace_password(user: RelayUserAccount) -> bool:
    """Return whether a certificate can replace the account's password.

    As in MySQL, an account that requires a certificate needs the password too.
    """
    return user.end is None and not user.require.needs_client_certificate


def _matches_sha2_fast_auth_digest(account: auth.LoginAccount, password: bytes) -> bool:
    """Return whether the password matches the cached `caching_sha2_password` digest of the account's current or
    secondary password. This avoids the slow password hash.
    """
    digest = auth.caching_sha2_fast_auth_digest(password)
    known = (each.cached_fast_auth_digest for each in account.current_and_retained_passwords)
    return any(each is not None and secrets.compare_digest(digest, each) for each in known)
