"""Identifies the sender of an admin API request: a token holder, an account, or an anonymous caller.

The more wrong tokens and passwords come from an address, the more slowly that address is answered. A client that
repeats one refused login, like a guard that waits for its account, counts only once.
"""

import hmac
import secrets
from base64 import b64decode
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final, Protocol

import trio

from kingbus.admin.api.codes import WRONG_LOGIN
from kingbus.admin.api.errors import UnauthorizedError
from kingbus.admin.common.operation import Route
from kingbus.admin.common.proposals import NodeLaggingError
from kingbus.admin.service.anonymity import CLUSTER_NEEDS_AUTH_HINT
from kingbus.admin.users.logins import AdminApiAccountChecker
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import Authentication
from kingbus.base.security.requirement import ConnectionTlsProperties
from kingbus.base.security.secrets import Secret
from kingbus.relay.accounts.roles import CALLER_WITHOUT_AUTH, AdminApiCaller, AdminApiRole
from kingbus.relay.accounts.token_verifiers import TokenAuthenticator
from kingbus.relay.accounts.users import FailedLoginThrottle

_NO_ADMINISTRATOR_HINT: Final = (
    "there is no administrator yet: auth.first-admin creates one once every member has started; "
    "or start this node with an auth.token-file, and use that token for: kingbus user create"
)
_STRANGER_HINT: Final = (
    "work as that user, or log in with an account from `kingbus user create`, or start the node with a token file"
)
_USER_NAME_CHARACTERS_MAX: Final = 64
_REPEATED_LOGIN_DELAY_SECONDS: Final = 0.25

_log = get_logger("admin")


class AuthRequirements(Protocol):
    """The interface to this node's authentication settings for the admin API, such as its tokens.
    `AccessSettings` implements it.
    """

    @property
    def token(self) -> Secret | None: ...
    @property
    def get_cluster_auth_settings(self) -> Callable[[], Awaitable[Authentication]] | None: ...
    @property
    def allows_anonymous(self) -> bool: ...
    def caller_for_token(self, token: bytes) -> AdminApiCaller | None: ...


class CallerAuthenticator:
    """Authenticates the senders of admin API requests by token, password or client certificate."""

    def __init__(self, access: AuthRequirements, logins: AdminApiAccountChecker | None) -> None:
        self._access = access
        self._logins = logins
        self._failed = FailedLoginThrottle()
        self._digest_key = secrets.token_bytes(32)
        self._tokens = TokenAuthenticator()

    async def authenticate_caller(
        self,
        headers: Mapping[bytes, bytes],
        *,
        host: str,
        client: ConnectionTlsProperties,
        rule: Route | None,
        is_stranger: bool,
    ) -> AdminApiCaller:
        """Authenticate the sender of an admin API request. For changes and for access to binlog data, first catch up
        with the Raft leader, so that a dropped account is noticed.

        Raises UnauthorizedError for bad credentials, and UnavailableError if this node cannot learn the current
        accounts.
        """
        authorization = headers.get(b"authorization", b"")
        authenticate = partial(
            self.authenticate_with_local_accounts, authorization, host=host, client=client, is_stranger=is_stranger
        )
        caller = await authenticate()
        is_for_all = rule is None or not (rule.changes or rule.role >= AdminApiRole.REPLICATION)
        if not caller.user_name or is_for_all:
            return caller
        assert self._logins is not None, "it knew the account"
        try:
            await self._logins.catch_up()
        except KingbusError as error:
            # If there is no Raft leader to confirm that this node's accounts are current, still allow read-only
            # requests with the accounts known locally. Refuse changes, and refuse everything if this node is known to
            # lag.
            if rule is None or rule.changes or isinstance(error, NodeLaggingError):
                raise
        return await authenticate()

    async def authenticate_with_local_accounts(
        self, authorization: bytes, *, host: str, client: ConnectionTlsProperties, is_stranger: bool
    ) -> AdminApiCaller:
        """Authenticate the sender of a request with the accounts that this node currently knows, without first catching
        up with the leader.

        If no authentication is required, anonymous callers may do everything, but a caller who logs in to an account is
        limited to that account's role. A stranger, who is another user of the machine, always needs credentials.
        """
        scheme, _, given = authorization.partition(b" ")
        scheme, given = scheme.lower(), given.strip()
        if self._logins is not None and not given and client.name:
            await self._logins.require_up_to_date_accounts()
            certified = self._logins.certified(client, host=host)
            if certified is not None:
                return certified
        inherited = await self._cluster_auth_settings()
        is_open = self._access.allows_anonymous and not inherited.required
        name, password = _parse_name_and_password(scheme, given)
        is_account = name and self._logins and (not is_open or self._logins.has_user_named(name))
        caller = self._access.caller_for_token(given) if scheme == b"bearer" else None
        if caller is None and self._logins is not None and is_account:
            await self._logins.require_up_to_date_accounts()
            caller = await self._logins.authenticate_password(name, password, host=host, client=client)
        if caller is None and scheme == b"bearer" and given:
            caller = await self._tokens.authenticate_token(given, inherited.tokens)
        if caller is not None:
            await trio.sleep(self._failed.record_success_get_delay(host))
            return caller
        if is_open and not is_account:
            if is_stranger:
                raise UnauthorizedError(
                    "without a login, this node answers only the user who runs it, and root", hint=_STRANGER_HINT
                )
            return CALLER_WITHOUT_AUTH
        if is_account:
            await self._delay_refused_account(host, name, password)
            raise UnauthorizedError("the name or the password is wrong", code=WRONG_LOGIN)
        hint = CLUSTER_NEEDS_AUTH_HINT if inherited.required else ""
        has_token = self._access.token is not None or inherited.tokens
        if not has_token and self._logins and not self._logins.has_admin_account():
            hint = _NO_ADMINISTRATOR_HINT
        if scheme == b"bearer" and given:
            await self._count_refusal(host, "(token)")
            raise UnauthorizedError("authentication failed: the token is wrong for this admin API", hint=hint)
        raise UnauthorizedError("this needs a bearer token, or a name and a password", hint=hint)

    async def _delay_refused_account(self, host: str, name: str, password: str) -> None:
        """Delay a refusal. A repetition is no new guess, so it slows no other client of `host`."""
        failed = self._failed
        digest = hmac.digest(self._digest_key, password.encode(), "sha256").hex()
        if failed.repeats_refused_login(host, name, digest, now=trio.current_time()):
            await trio.sleep(max(failed.login_delay_seconds(host), _REPEATED_LOGIN_DELAY_SECONDS))
        else:
            await self._count_refusal(host, name)
        failed.remember_refused_process(host, name, digest, now=trio.current_time())

    async def _count_refusal(self, host: str, name: str) -> None:
        _log.warning("a login was refused", user=name[:_USER_NAME_CHARACTERS_MAX], host=host)
        await trio.sleep(self._failed.record_failure_get_delay(host))

    async def _cluster_auth_settings(self) -> Authentication:
        """Return the cluster-wide authentication settings for the admin API. Return empty settings if this node's own
        configuration already requires credentials.
        """
        if self._access.get_cluster_auth_settings is None or not self._access.allows_anonymous:
            return Authentication()
        return await self._access.get_cluster_auth_settings()


def _parse_name_and_password(scheme: bytes, given: bytes) -> tuple[str, str]:
    """Extract name and password from `Basic` or `Bearer NAME:PASSWORD`, or return two empty strings."""
    try:
        plain = b64decode(given, validate=True) if scheme == b"basic" else given
        name, colon, password = plain.decode().partition(":")
    except ValueError:
        return "", ""
    return (name, password) if colon and scheme in {b"basic", b"bearer"} else ("", "")
