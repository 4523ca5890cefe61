"""The accounts that may log in to the relay: how they are stored, which rights they have, and how logins are checked.

As MySQL does for `caching_sha2_password`, digests for fast logins are cached in memory until the password changes.
Failed logins are delayed.
"""

import hashlib
import secrets
from collections import OrderedDict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from kingbus.base.net.connection_limits import per_address_limit_key
from kingbus.base.pb import command_pb2
from kingbus.base.security.requirement import REQUIRE_NONE, AccountTlsRequirement
from kingbus.mysql.protocol import auth
from kingbus.mysql.protocol.constants import SALT_SIZE
from kingbus.relay.accounts.hosts import MATCH_ANY_HOST, AccountHostPattern, parse_account_host
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.state.accounts import account_key

REPLICATION = "replication"
"""The account right to register as a replica, stream the binary log, and list binlog files and replicas, like MySQL's
REPLICATION SLAVE privilege.
"""

ADMIN = "admin"
"""The account right to administer users and the cluster. It includes the `operate` right, but not the right to read the
binary log as a replica.
"""

OPERATE = "operate"
"""The right to start and stop replication from the source, to purge binlog files, and to see and kill all
connections.
"""

RIGHT_MONITOR = "monitor"
"""The right to see the binary log list, the replicas and the replication status, but not to start a binlog dump."""

RIGHT_PROCESS = "process"
"""The account right to see the connections of all users, like MySQL's PROCESS privilege."""

ALL_RIGHTS = frozenset({REPLICATION, ADMIN, OPERATE, RIGHT_MONITOR, RIGHT_PROCESS})
_NO_RIGHTS: frozenset[str] = frozenset()

_IMPLIED_RIGHTS: Mapping[str, frozenset[str]] = {
    ADMIN: frozenset({OPERATE, RIGHT_MONITOR, RIGHT_PROCESS}),
    OPERATE: frozenset({RIGHT_MONITOR, RIGHT_PROCESS}),
}
"""Maps an account right to the lesser rights that it implies. For example, `operate` implies `monitor` and
`process`.
"""


def has_any_right(rights: Collection[str], *needed: str) -> bool:
    """Return whether an account with `rights` has at least one of the `needed` rights, directly or by implication
    (`admin` implies `operate`).
    """
    return any(right in needed or _IMPLIED_RIGHTS.get(right, _NO_RIGHTS) & set(needed) for right in rights)


RIGHTS_BY_MYSQL_PRIVILEGE: Mapping[str, frozenset[str]] = {
    "ALL": ALL_RIGHTS,
    "BINLOG_ADMIN": frozenset({OPERATE}),
    "CONNECTION_ADMIN": frozenset({OPERATE}),
    "CREATE USER": frozenset({ADMIN}),
    "LOCK TABLES": _NO_RIGHTS,
    "PROCESS": frozenset({RIGHT_PROCESS}),
    "RELOAD": _NO_RIGHTS,
    "REPLICATION CLIENT": frozenset({RIGHT_MONITOR}),
    "REPLICATION SLAVE": frozenset({REPLICATION}),
    "REPLICATION_SLAVE_ADMIN": frozenset({OPERATE}),
    "SELECT": _NO_RIGHTS,
    "SHOW DATABASES": _NO_RIGHTS,
    "SUPER": frozenset({ADMIN}),
    "USAGE": _NO_RIGHTS,
}
"""Maps each MySQL privilege in a GRANT statement to the kingbus rights that it gives. Table privileges such as SELECT
are accepted but give no right, so that the GRANT statements from the manuals of change-data-capture tools work
unchanged.
"""

_RIGHTS_BY_SHOW_GRANTS_PRIVILEGE: Mapping[str, tuple[str, ...]] = {
    "PROCESS": (RIGHT_PROCESS,),
    "SUPER": (ADMIN,),
    "REPLICATION SLAVE": (REPLICATION,),
    "REPLICATION CLIENT": (REPLICATION, RIGHT_MONITOR),
    "CREATE USER": (ADMIN,),
    "BINLOG_ADMIN": (OPERATE,),
    "CONNECTION_ADMIN": (OPERATE,),
    "REPLICATION_SLAVE_ADMIN": (OPERATE,),
}
"""The MySQL privileges that SHOW GRANTS can list, in MySQL's order. A privilege is listed if the user has one of the
kingbus rights that it maps to.
"""


def rights_from_privileges(privileges: Iterable[str]) -> frozenset[str]:
    """Convert the MySQL privilege names of a GRANT statement, such as REPLICATION SLAVE, to the set of kingbus account
    rights that they give.
    """
    return _NO_RIGHTS.union(*(RIGHTS_BY_MYSQL_PRIVILEGE[name] for name in privileges))


DYNAMIC_PRIVILEGES: Final = frozenset({"BINLOG_ADMIN", "CONNECTION_ADMIN", "REPLICATION_SLAVE_ADMIN"})
"""MySQL's dynamic privileges, which SHOW GRANTS lists in a separate GRANT statement."""


def privileges_from_rights(rights: Collection[str]) -> list[str]:
    """Convert an account's kingbus rights to the MySQL privilege names that SHOW GRANTS lists. An account without
    rights gets USAGE.
    """
    return [name for name, needed in _RIGHTS_BY_SHOW_GRANTS_PRIVILEGE.items() if has_any_right(rights, *needed)] or [
        "USAGE"
    ]


REPLICA_PASSWORD_BYTES_MAX = 32
"""The longest password that CHANGE REPLICATION SOURCE TO accepts in MySQL and MariaDB."""

CACHED_USERS_MAX: Final = 10_000
FAILED_LOGIN_HOSTS_MAX = 1024
"""The maximum number of client addresses for which failed logins are counted. Beyond this limit, the address that
failed longest ago is dropped.
"""

LOGIN_FAILURES_BEFORE_DELAY = 3
"""How many failed logins are answered without a delay, to allow for typing errors."""

LOGIN_DELAY_SECONDS_MAX = 2.0
"""The longest delay after a failed login. It is shorter than the `replica_net_timeout` that kingbus sets.

A replica that gives up during the delay counts as another failure, so the right password would never get through.
"""

REFUSED_LOGIN_CACHE_SECONDS: Final = 60.0
"""For how long a client process whose password was wrong, such as pt-online-schema-change, is refused again without a
password check. The time is limited because the account may be created meanwhile, and because a container gives its next
process the same id.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueryForwardingAccount:
    """The MySQL account (`--queries-as`) with which kingbus logs in to the source server to run the SQL queries that it
    forwards for a user.

    Comparisons ignore the encrypted password, so re-encrypting it with a new key does not count as a change.
    """

    user: str
    encrypted_password: command_pb2.Sealed = field(repr=False, compare=False)
    id: bytes = b""
    login: str = ""
    """`aws-iam` if the account logs in with tokens, and has no password."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayUserAccount:
    """A user account that may log in to the relay, with its password hash, privileges, and restrictions by host, TLS,
    replication channel and table.
    """

    name: str
    password_verifier: auth.Verifier
    rights: frozenset[str]
    host: AccountHostPattern = MATCH_ANY_HOST
    require: AccountTlsRequirement = REQUIRE_NONE
    channel: int = 0
    """The number of the only replication channel that this account may access. With 0, the account uses the channel
    that is served on the port to which it connects.
    """
    end: BinlogStopPosition | None = None
    """For the temporary user of a point-in-time recovery: the position at which the binary log appears to end."""
    gtids_sent_as_empty: bytes = field(default=b"", repr=False)
    """For the temporary user of a point-in-time recovery: the encoded GTID set of the transactions that are replaced by
    empty transactions.
    """
    sha2_fast_auth_digest: bytes | None = field(default=None, repr=False)
    """The stored digest for the fast authentication path of `caching_sha2_password`, or None if the user must complete
    a full authentication first.
    """
    retained: RelayUserAccount | None = field(default=None, repr=False)
    """The same user with the secondary password that RETAIN CURRENT PASSWORD has kept, if any."""
    tables: tuple[str, ...] = ()
    """The name patterns of the tables whose changes this user may receive. An empty tuple allows all tables."""
    query_forwarding_account: QueryForwardingAccount | None = None
    """The MySQL account (`--queries-as`) under which this user's SQL queries are forwarded to the source server, or
    None if they are not forwarded.
    """

    @property
    def key(self) -> str:
        """The key, made of user name and host, under which the cluster stores this account."""
        return account_key(self.name, self.host.text)

    def accepts_same_passwords_as(self, other: RelayUserAccount) -> bool:
        """Return whether this account and `other` have identical password hashes, for both the current and the
        secondary password (RETAIN CURRENT PASSWORD).
        """
        retained, others = self.retained, other.retained
        if retained is None or others is None:
            return retained is others and self.password_verifier == other.password_verifier
        return (self.password_verifier, retained.password_verifier) == (
            other.password_verifier,
            others.password_verifier,
        )

    def shares_any_password_with(self, other: RelayUserAccount) -> bool:
        """Return whether `other` has this user's current or secondary password (RETAIN CURRENT PASSWORD).

        Only the stored hashes can be compared, so equal passwords with different salts are recognized only if both
        users have an unsalted fast-login digest.
        """
        if self.retained is not None and self.retained.shares_any_password_with(other):
            return True
        if self.password_verifier == other.password_verifier:
            return True
        return self.sha2_fast_auth_digest is not None and self.sha2_fast_auth_digest == other.sha2_fast_auth_digest


def build_user_record(
    name: str, password: str, rights: Iterable[str] = (REPLICATION,), *, native: bool = True
) -> command_pb2.User:
    """Hash a password and build the user record for the Raft log. Hashing takes 50 ms. Raises PasswordHashError for an
    invalid password.

    With `native`, the unsalted digests for `mysql_native_password` and for the fast path of `caching_sha2_password` are
    stored too. A replica can then log in with either plugin without TLS or the server's public key, even after a
    restart.
    """
    salt = auth.make_handshake_salt(secrets.token_bytes(SALT_SIZE))
    verifier = auth.hash_password_for_storage(password.encode(), salt=salt, native=native)
    user = command_pb2.User(
        name=name,
        native_verifier=verifier.native or b"",
        sha2_verifier=verifier.encoded_scrypt_hash,
        rights=list(rights),
    )
    if native:
        user.sha2_digest = auth.caching_sha2_fast_auth_digest(password.encode())
        user.sha2_digest_of = verifier.encoded_scrypt_hash
    return user


def long_password_warning(name: str, password: str) -> str:
    """Return a warning if the password exceeds the 32 bytes that CHANGE REPLICATION SOURCE TO accepts, or else an empty
    string. Clients other than replicas can still use such a password.
    """
    if len(password.encode()) <= REPLICA_PASSWORD_BYTES_MAX:
        return ""
    return (
        f"the password of {name} is longer than {REPLICA_PASSWORD_BYTES_MAX} characters: "
        "CHANGE REPLICATION SOURCE TO does not accept it, so replicas cannot use it"
    )


def user_from_stored_record(user: command_pb2.User) -> RelayUserAccount:
    """Convert the protobuf account record from the Raft log to a `RelayUserAccount`. Raises PasswordHashError for an
    invalid password hash, and InvalidAccountHostError for an invalid host pattern.
    """
    return _parse_serialized_user(user.SerializeToString())


@lru_cache(maxsize=CACHED_USERS_MAX)
def _parse_serialized_user(data: bytes) -> RelayUserAccount:
    """Parse a serialized protobuf `User`. The result is cached, because all users are parsed again whenever one of them
    changes.
    """
    user = command_pb2.User.FromString(data)
    verifier = auth.Verifier.stored(sha2=user.sha2_verifier, native=user.native_verifier)
    return RelayUserAccount(
        name=user.name,
        password_verifier=verifier,
        rights=frozenset(user.rights),
        host=parse_account_host(user.host),
        require=AccountTlsRequirement.stored(user.require),
        channel=user.channel,
        end=BinlogStopPosition.from_protobuf(user.end) if user.HasField("end") else None,
        gtids_sent_as_empty=user.left_out if user.empties else b"",
        sha2_fast_auth_digest=stored_fast_auth_digest(user),
        retained=user_from_stored_record(user.retained) if user.HasField("retained") else None,
        tables=tuple(user.tables),
        query_forwarding_account=parse_source_account(user.queries) if user.HasField("queries") else None,
    )


def parse_source_account(stored: command_pb2.SourceAccount) -> QueryForwardingAccount:
    return QueryForwardingAccount(
        user=stored.user, encrypted_password=stored.password, id=stored.id, login=stored.login
    )


def stored_fast_auth_digest(user: command_pb2.User) -> bytes | None:
    """Return the user's stored digest for the fast path of `caching_sha2_password`, or None if there is none for the
    current password.
    """
    if len(user.sha2_digest) != auth.SHA256_DIGEST_BYTES:
        return None
    # Use the digest only if it belongs to the current password, because stored data may hold a password that an
    # early kingbus version changed without updating the digest.
    return user.sha2_digest if user.sha2_digest_of == user.sha2_verifier else None


def allows_native_password(user: command_pb2.User | None) -> bool:
    """Return whether to store a `mysql_native_password` hash when this account's password is set: true for a new
    account (None), and for an account that already has such a hash.
    """
    return user is None or bool(user.native_verifier)


def matches_stored_password(user: command_pb2.User, password: str) -> bool:
    """Check `password` against the account's stored hash, which takes 50 ms. Raises PasswordHashError if the stored
    hash is invalid.
    """
    return user_from_stored_record(user).password_verifier.matches_password(password.encode())


class UserDirectory:
    """The in-memory lookup table of the accounts that may log in. It also caches the `caching_sha2_password` digests
    that allow fast authentication after a user's first full login.
    """

    def __init__(self) -> None:
        self._users: dict[str, RelayUserAccount] = {}
        # Index the accounts by user name. Each list has the most specific host first.
        self._named: dict[str, list[RelayUserAccount]] = {}
        self.need_certificates = False
        """Whether at least one account must present a TLS client certificate to log in."""
        self._fast_digests: dict[str, bytes] = {}
        # Create a dummy verifier for unknown users, so that checking their password takes as long as for real users and
        # does not reveal which users exist.
        self._nobody = auth.Verifier(
            salt=secrets.token_bytes(SALT_SIZE),
            scrypt_digest=secrets.token_bytes(auth.SHA256_DIGEST_BYTES),
            native=None,
        )

    def replace(self, users: Collection[RelayUserAccount]) -> None:
        """Replace the set of accounts that may log in. If an account was dropped or its password has changed, discard
        its cached `caching_sha2_password` digest.
        """
        new = {user.key: user for user in users}
        for key, user in self._users.items():
            if key not in new or not new[key].accepts_same_passwords_as(user):
                self._fast_digests.pop(key, None)
        self._users = new
        self.need_certificates = any(user.require.needs_client_certificate for user in users)
        self._named = {}
        for user in sorted(users, key=lambda user: user.host.specificity_rank):
            self._named.setdefault(user.name, []).append(user)

    def has_user_named(self, name: str) -> bool:
        """Return whether there is an account with this name, for any host."""
        return name in self._named

    def named(self, name: str) -> Collection[RelayUserAccount]:
        """Return the accounts with this name, for all hosts."""
        return self._named.get(name, ())

    def any_user_has_right(self, right: str) -> bool:
        """Return whether any user has this right."""
        return any(right in user.rights for user in self._users.values())

    def find_account_for_login(self, name: str, address: str) -> RelayUserAccount | None:
        """Return the account for a login with this name and address, preferring the most specific host."""
        fitting = (user for user in self._named.get(name, ()) if user.host.matches_ip_address(address))
        return next(fitting, None)

    def find_current_user_record(self, login: RelayUserAccount) -> RelayUserAccount | None:
        """Return the up-to-date account record for a user who logged in earlier, or None if the account has since been
        dropped.
        """
        return self._users.get(login.key)

    def build_auth_account(self, name: str, user: RelayUserAccount | None) -> auth.LoginAccount:
        """Build the password hashes against which the MySQL handshake checks a login as `name`. For an unknown user
        (`user` is None), the result rejects every password.
        """
        if user is None:
            return auth.LoginAccount(user=name, password_hashes=None)
        retained = user.retained
        return auth.LoginAccount(
            user=name,
            password_hashes=user.password_verifier,
            cached_fast_auth_digest=user.sha2_fast_auth_digest or self._fast_digests.get(user.key),
            previous_password_account=auth.LoginAccount(
                user=name,
                password_hashes=retained.password_verifier,
                cached_fast_auth_digest=retained.sha2_fast_auth_digest,
            )
            if retained is not None
            else None,
        )

    def is_password_correct(self, account: auth.LoginAccount, password: bytes) -> bool:
        """Return whether `password` is the account's current or secondary password. The check takes 50 ms even for an
        unknown user, so that timing does not reveal which users exist.
        """
        if account.password_hashes is None:
            self._nobody.matches_password(password)
            return False
        verifiers = (each.password_hashes for each in account.current_and_retained_passwords)
        return any(each is not None and each.matches_password(password) for each in verifiers)

    def cache_fast_auth_digest(self, login: RelayUserAccount, password: bytes) -> None:
        """Cache the digest of a password that has passed full authentication, so that the user's next login can take
        the fast path of `caching_sha2_password`.
        """
        user = self.find_current_user_record(login)
        if user is not None and user.accepts_same_passwords_as(login):
            self._fast_digests[user.key] = auth.caching_sha2_fast_auth_digest(password)


class FailedLoginThrottle:
    """Slows down password guessing by counting failed logins per client address (per /64 for IPv6) and delaying the
    replies.

    Replies to correct passwords are delayed too, or else the delay would reveal that a guess is wrong.

    Tools that repeat one refused login are not delayed. For example, pt-online-schema-change mistakes the relay for a
    replica and tries the source's account after every chunk. Salted scrambles cannot be compared between connections,
    so a repetition is recognized by client process and user name, and is refused at once without checking the password.
    A client that poses as such a tool therefore learns nothing about the password or the user's existence.
    """

    def __init__(self) -> None:
        self._failures: OrderedDict[str, int] = OrderedDict()
        self._refused_at: OrderedDict[bytes, float] = OrderedDict()

    def remember_refused_process(self, host: str, user: str, process: str, *, now: float) -> None:
        """Remember that a client process, such as pt-online-schema-change, sent a wrong password, so that its repeated
        attempts can be refused without a delay.
        """
        key = _refused_login_cache_key(host, user, process)
        self._refused_at.pop(key, None)
        self._refused_at[key] = now
        if len(self._refused_at) > FAILED_LOGIN_HOSTS_MAX:
            self._refused_at.popitem(last=False)

    def repeats_refused_login(self, host: str, user: str, process: str, *, now: float) -> bool:
        """Return whether the same client process recently failed to log in as this user, as pt-online-schema-change
        does after every chunk. Such a login is refused again without a password check or a delay.
        """
        refused_at = self._refused_at.get(_refused_login_cache_key(host, user, process))
        return refused_at is not None and now - refused_at < REFUSED_LOGIN_CACHE_SECONDS

    def login_delay_seconds(self, host: str) -> float:
        """Return the seconds by which a login from `host` is delayed because of that address's earlier
        failed logins.
        """
        return _delay_after_failures(self._failures.get(per_address_limit_key(host), 0))

    def record_failure_get_delay(self, host: str) -> float:
        """Count a failed login from this address, and return the seconds to wait before the client gets its error."""
        place = per_address_limit_key(host)
        failures = self._failures.pop(place, 0) + 1
        self._failures[place] = failures
        if len(self._failures) > FAILED_LOGIN_HOSTS_MAX:
            self._failures.popitem(last=False)
        return _delay_after_failures(failures)

    def record_success_get_delay(self, host: str) -> float:
        """Reset an address's count of failed logins after a successful login. Return the seconds to wait anyway, so
        that the timing does not reveal a correct guess.
        """
        return _delay_after_failures(self._failures.pop(per_address_limit_key(host), 0))


def _refused_login_cache_key(host: str, user: str, process: str) -> bytes:
    """Hash a login's address, user name and client process into a cache key. The key has a fixed size, because the
    client chooses how long these names are.
    """
    return hashlib.blake2s(ascii((host, user, process)).encode()).digest()


def _delay_after_failures(failures: int) -> float:
    if failures <= LOGIN_FAILURES_BEFORE_DELAY:
        return 0.0
    return min(0.125 * 2.0 ** min(failures - LOGIN_FAILURES_BEFORE_DELAY, 10), LOGIN_DELAY_SECONDS_MAX)
