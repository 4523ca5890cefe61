"""Pure functions that validate and apply a user's options for change data capture: `--tables` (the tables whose changes
the user receives) and `--queries-as` (the account under which the user's queries are forwarded to the source).
"""

from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator
from typing import Final

from kingbus.admin.api.errors import ConflictError
from kingbus.admin.users import models
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.pb.command_pb2 import SourceAccount, User
from kingbus.base.security.secrets import FORWARDING_PASSWORD_CIPHER_CONTEXT, ClusterKeyring, WrongKeyError
from kingbus.relay.accounts.users import REPLICATION, RIGHT_MONITOR, RIGHT_PROCESS
from kingbus.relay.state.contents import copy_protobuf_message

ALL_TABLE_LISTS_BYTES_MAX: Final = 256 << 10
"""The size limit for the `--tables` patterns of all users together, because every Raft snapshot contains them."""


def encode_source_account(account: SourceAccount) -> str:
    """Serialize the account under which a user's queries are forwarded to the source (`--queries-as`) as base64, for
    the `queries` field of a `ChangeUsers` request.
    """
    return b64encode(account.SerializeToString()).decode()


def apply_tables_and_queries_as(user: User, order: models.ChangeUsers) -> User:
    """Apply the `--tables` and `--queries-as` options of a request to a user. An option that the request omits keeps
    its value.
    """
    if order.tables is not None and set(order.tables) != set(user.tables):
        user.accepts_cascades = False  # That was said of the former list.
    if order.tables is not None:
        user.tables[:] = order.tables
    if order.accepts_cascades is not None:
        user.accepts_cascades = order.accepts_cascades
    if order.queries:
        user.queries.ParseFromString(b64decode(order.queries))
    elif order.queries is not None:
        user.ClearField("queries")
    return user


def has_tables_or_queries_as(user: User) -> bool:
    """Return whether the relay user is limited to some tables (`--tables`) or has its queries forwarded to the source
    (`--queries-as`).
    """
    return bool(user.tables) or user.HasField("queries")


def enforce_table_patterns_size_limit(users: Iterable[User]) -> None:
    """Raise ConflictError if the `--tables` patterns of all users together exceed their size limit."""
    if sum(len(each.encode()) for user in users for each in user.tables) > ALL_TABLE_LISTS_BYTES_MAX:
        raise ConflictError(
            f"the --tables lists of all users together may take {ALL_TABLE_LISTS_BYTES_MAX} bytes at most",
            hint="shorten --tables by naming whole databases instead of single tables: DB.*",
        )


def reject_incompatible_user_rights(user: User) -> None:
    """Raise ConflictError if the user has a right that is incompatible with --tables or --queries-as."""
    beyond = set(user.rights) - {REPLICATION, RIGHT_MONITOR}
    if user.tables and beyond:
        raise ConflictError(
            f"user {user.name} cannot have both --tables and the right {min(beyond)}, because "
            "that right would reveal other tables",
            hint="create one user with --tables, and a separate user with that right",
        )
    if user.HasField("queries") and (beyond := beyond - {RIGHT_PROCESS}):
        raise ConflictError(
            f"user {user.name} cannot have both --queries-as and the right {min(beyond)}: "
            "administrative statements meant for the relay would be forwarded to the source",
            hint="create one user with --queries-as, and a separate user with that right",
        )


def reject_relay_account_as_queries_as(users: Iterable[User], channel: int, receiver: str) -> None:
    """Raise ConflictError if a user's forwarded queries would run under the account with which the relay itself
    replicates from the source. Such a user could end the relay's binlog dump or change its password.
    """
    for user in users:
        if receiver and user.queries.user == receiver and user.channel in {0, channel}:
            raise ConflictError(
                f"replication and the forwarded queries of user {user.name} cannot share the source's account "
                f"{receiver}: a client could kill the relay's connection or change its password",
                hint="create a separate account on the source server for --queries-as",
            )


def reject_shadowing_restricted_user(users: Iterable[User], name: str) -> None:
    """Raise ConflictError if the account that `kingbus server start` creates would override a cluster-wide user of the
    same name that has `--tables` or `--queries-as`, because that would lift the user's restrictions.
    """
    if any(user.name == name and has_tables_or_queries_as(user) for user in users):
        raise build_user_name_clash_error(name)


def build_user_name_clash_error(name: str) -> ConflictError:
    """Build the error for a user name that is used both by `kingbus server start` and by a user with `--tables` or
    `--queries-as`.
    """
    return ConflictError(
        f"user {name} cannot both be a listener's own account (created by `server start`) and "
        "have --tables or --queries-as",
        hint="use different user names for `server start` and for --tables or --queries-as",
    )


def table_filter_bypass_warnings(user: models.UserData) -> Iterator[str]:
    """Yield a warning if queries that are forwarded to the source can bypass a user's `--tables` restriction."""
    if user.queries_as and user.tables and not TablePatterns.from_patterns(user.tables).has_all_tables:
        yield (
            "--tables limits only the binlog stream, not forwarded queries: at the source, grant "
            f"{user.queries_as} only these tables"
        )


def reencrypt_queries_as_passwords(users: Iterable[User], secret: ClusterKeyring) -> Iterator[User]:
    """During a key rotation, yield a copy of each user whose `--queries-as` password is encrypted with an older key,
    re-encrypted with `secret`.
    """
    for user in users:
        if not user.queries.HasField("password") or user.queries.password.key_id == secret.key_id:
            continue
        try:
            password = secret.open(user.queries.password, FORWARDING_PASSWORD_CIPHER_CONTEXT)
        except WrongKeyError:
            # Skip a password that cannot be decrypted, because it was unreadable before and must not block the key
            # rotation.
            continue
        changed = copy_protobuf_message(user)
        changed.queries.password.CopyFrom(secret.encrypt_text(password, FORWARDING_PASSWORD_CIPHER_CONTEXT))
        yield changed
