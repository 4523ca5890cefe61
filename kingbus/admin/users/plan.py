"""Pure functions that validate a request to create, change or drop accounts, and turn it into a single Raft log
command.

Cluster-wide accounts can log in at every node. Node-local accounts are created by `kingbus server start` and stored
with that node's port configuration; a cluster-wide account cannot be created with the same name.
"""

from base64 import b64decode, b64encode
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus.admin.api.errors import BadRequestError, ConflictError, NotFoundError
from kingbus.admin.users import models
from kingbus.admin.users.capture import apply_tables_and_queries_as, has_tables_or_queries_as
from kingbus.base.pb.command_pb2 import ServerConfig, TlsRequirement, User, UserChanges
from kingbus.base.texts import format_shell_arguments
from kingbus.mysql.protocol.auth import PasswordHashError
from kingbus.relay.accounts.hosts import InvalidAccountHostError
from kingbus.relay.accounts.users import ADMIN, REPLICATION, RelayUserAccount, user_from_stored_record
from kingbus.relay.state.accounts import ANY_HOST, get_user_account_key
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.relay_state import RelayState

USER_ACCOUNTS_MAX: Final = 1000
"""The maximum number of user accounts in a cluster. Each adds about 150 bytes to every Raft snapshot."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedUserChange:
    """The effect of a request to create, change or drop users: the changes to write to the Raft log (None if there are
    none), and the accounts that were skipped, as with IF EXISTS.
    """

    changes: UserChanges | None
    skipped_account_keys: list[str] = field(default_factory=list)


def plan_user_changes(state: RelayState, order: models.ChangeUsers) -> PlannedUserChange:
    """Validate a request to create, change or drop accounts, and return the changes to write to the Raft log.

    Raises NotFoundError for missing accounts (unless `lenient`, as with IF EXISTS), ConflictError for accounts that
    already exist or that `kingbus server start` manages, and BadRequestError for an invalid password hash or host.
    """
    if order.action == "create":
        return _plan_user_creation(state, order, node_local_user_names(state.servers))
    seen = {key: user for key, user in state.users.items() if order.within in {0, user.channel}}
    if order.is_of_files:
        seen = {key: user for key, user in seen.items() if user.is_of_files}
    if not order.within:
        _reject_externally_managed_users(state, order)
    missing = [user.key for user in order.users if user.key not in seen]
    if missing and not order.lenient:
        raise NotFoundError(f"no user {', '.join(map(_format_account_key, missing))}")
    present = [user for user in order.users if user.key in seen]
    if order.action == "drop":
        changes = UserChanges(dropped=[user.key for user in present])
        return PlannedUserChange(changes=changes if present else None, skipped_account_keys=missing)
    users = {user.key: _apply_change_to_user(seen[user.key], user, order) for user in present}
    same = [key for key, user in users.items() if user == seen[key]]
    changed = [user for key, user in users.items() if key not in same]
    if order.action == "revoke":
        missing += same
    return PlannedUserChange(changes=UserChanges(users=changed) if changed else None, skipped_account_keys=missing)


def list_names_losing_certificates(users: Mapping[str, User], changes: UserChanges) -> set[str]:
    """Name the users whose certificates must not outlast `changes`.

    These are the dropped ones, and those that lose a password for which a certificate stands in at the admin API.
    """
    names = {users[key].name for key in changes.dropped if key in users}
    for changed in changes.users:
        if (stored := users.get(get_user_account_key(changed))) is None:
            continue
        old, new = user_from_stored_record(stored), user_from_stored_record(changed)
        passwords = [replace(old, retained=None), *filter(None, [old.retained])]
        stands_in = any(e.rights - {REPLICATION} and not e.require.needs_client_certificate for e in (old, new))
        if stands_in and not all(new.shares_any_password_with(each) for each in passwords):
            names.add(old.name)
    return names


def plan_first_admin(state: RelayState, user: User) -> UserChanges:
    """Use up `auth.first-admin`, and create `user` unless that name or an administrator exists."""
    is_left_out = user.name in node_local_user_names(state.servers) or any(
        each.name == user.name or (ADMIN in each.rights and not each.channel) for each in state.users.values()
    )
    return UserChanges(users=[] if is_left_out else [user], is_first_admin=True)


def _reject_externally_managed_users(state: RelayState, order: models.ChangeUsers) -> None:
    """Raise ConflictError if the request would change a user that is managed elsewhere: one that `server start` created
    for a node's listener, or the temporary user of a point-in-time recovery.
    """
    owned = node_local_user_names(state.servers)
    for user in order.users:
        if user.key in owned and order.action != "password":
            raise ConflictError(
                f"user {user.name} is a listener's own",
                hint="this user's rights change only when the port for replicas is started "
                "again with `kingbus server start`",
            )
        stored = state.users.get(user.key)
        if stored is not None and stored.HasField("end") and order.action != "drop":
            raise ConflictError(
                f"user {user.name} belongs to a point-in-time recovery and cannot be changed",
                hint="start another recovery",
            )


def _format_account_key(key: str) -> str:
    return key.replace("\0", "@")


def _plan_user_creation(state: RelayState, order: models.ChangeUsers, owned: Collection[str]) -> PlannedUserChange:
    requested = {user.key: _build_new_user(user, order) for user in order.users}
    # Treat an identical stored user as done: it has the same random salt, so an earlier attempt of this very request
    # created it.
    done = [key for key, user in requested.items() if state.users.get(key) == user]
    taken = [key for key in requested if key not in done and (key in state.users or key in owned)]
    if order.within:
        # A request that is limited to one channel must not reuse another channel's user name, because an account with a
        # more specific host would take precedence over the other account.
        others = {user.name for user in state.users.values() if user.channel != order.within}
        others.update(owned)
        taken += [key for key, user in requested.items() if key not in taken and user.name in others]
    if taken and not order.lenient:
        name, _, host = taken[0].partition("\0")
        arguments = format_shell_arguments(name, host=host, new_password=True)
        # The account already exists. Suggest `kingbus user set` in the error only if that command would work: not for a
        # request limited to one channel, and not for a recovery's temporary user.
        is_settable = not order.within and (taken[0] in owned or not state.users[taken[0]].HasField("end"))
        raise ConflictError(
            f"user {', '.join(map(_format_account_key, taken))} exists already",
            hint=f"to give the existing user a new password: kingbus user set {arguments}" if is_settable else "",
        )
    new = [user for key, user in requested.items() if key not in taken and key not in done]
    if len(state.users) + len(new) > USER_ACCOUNTS_MAX:
        raise ConflictError(f"cannot create more users: there may be {USER_ACCOUNTS_MAX} users at most in a cluster")
    return PlannedUserChange(changes=UserChanges(users=new) if new else None, skipped_account_keys=taken)


def _build_new_user(given: models.ChangedUser, order: models.ChangeUsers) -> User:
    host = "" if given.host == ANY_HOST else given.host
    user = apply_tables_and_queries_as(
        User(name=given.name, host=host, channel=order.within, is_of_files=order.is_of_files), order
    )
    return _set_password_verifiers(_set_user_rights(_with_tls_requirement(user, order), order.only_rights), given)


def _apply_change_to_user(stored: User, user: models.ChangedUser, order: models.ChangeUsers) -> User:
    changed = copy_protobuf_message(stored)
    if order.action == "password":
        changed = _set_user_rights(_with_tls_requirement(changed, order), order.only_rights)
        changed = apply_tables_and_queries_as(changed, order)
        if user.discard:
            changed.ClearField("retained")
        # For RETAIN CURRENT PASSWORD, keep the current password as the secondary one. Skip this if the stored hash
        # already equals the new hash, because the request is then a retry and would overwrite the retained password.
        if user.retain and b64encode(stored.sha2_verifier).decode() != user.sha2:
            changed.retained.CopyFrom(_copy_password_fields(stored))
        return _set_password_verifiers(changed, user) if user.sha2 else changed
    rights = set(stored.rights)
    rights = rights | set(order.rights) if order.action == "grant" else rights - set(order.rights)
    return _set_user_rights(changed, rights)


def _set_user_rights(user: User, rights: Collection[str] | None) -> User:
    if rights is not None and set(rights) != set(user.rights):
        del user.rights[:]
        user.rights.extend(sorted(rights))
    return user


def _copy_password_fields(user: User) -> User:
    return User(
        name=user.name,
        native_verifier=user.native_verifier,
        sha2_verifier=user.sha2_verifier,
        sha2_digest=user.sha2_digest,
        sha2_digest_of=user.sha2_digest_of,
    )


def _with_tls_requirement(user: User, order: models.ChangeUsers) -> User:
    if order.require is not None:
        user.ClearField("require")
        if order.require.kind:
            user.require.CopyFrom(TlsRequirement(**order.require.model_dump()))
    return user


def encode_password_verifiers(user: User) -> dict[str, str]:
    """Encode a user's password hashes in base64, as the `sha2`, `native` and `sha2_digest` fields of a `ChangedUser`
    request.
    """
    return {
        "sha2": b64encode(user.sha2_verifier).decode(),
        "native": b64encode(user.native_verifier).decode(),
        "sha2_digest": b64encode(user.sha2_digest).decode(),
    }


def build_change_users_request(user: User, *, is_new: bool) -> models.ChangeUsers:
    """Build the `ChangeUsers` request for the Raft leader that creates `user` (if `is_new`), or else sets the existing
    account's password and rights to those given in `user`.
    """
    changed: dict[str, object] = {"name": user.name, "host": user.host or ANY_HOST}
    if user.sha2_verifier:
        changed |= {**encode_password_verifiers(user), "discard": not is_new}
    order = {
        "action": "create" if is_new else "password",
        "users": [changed],
        "only_rights": list(user.rights) or None,
        "within": user.channel,
    }
    return models.ChangeUsers.model_validate(order)


def _set_password_verifiers(user: User, given: models.ChangedUser) -> User:
    try:
        user.sha2_verifier = b64decode(given.sha2, validate=True)
        user.native_verifier = b64decode(given.native, validate=True)
        user.sha2_digest = b64decode(given.sha2_digest, validate=True)
        user.sha2_digest_of = user.sha2_verifier if user.sha2_digest else b""
        user_from_stored_record(user)
    except InvalidAccountHostError as error:
        raise BadRequestError(str(error)) from None
    except ValueError, PasswordHashError:
        raise BadRequestError(f"user {given.name} has no usable verifier (password hash) in the request") from None
    return user


def remove_node_local_users(servers: Mapping[int, ServerConfig], names: Collection[str]) -> list[ServerConfig]:
    """Remove the named node-local accounts, which `kingbus server start` created, from the nodes' port configurations.
    Return the configurations that changed.

    Raises ConflictError for the account of a port's most recent `server start`.
    """
    for server in servers.values():
        if server.users and server.users[0].name in names:
            raise ConflictError(
                f"cannot drop this user: the listener at {server.address} was started with user {server.users[0].name}",
                hint="first restart that port for replicas with a different user: kingbus server start --user",
            )
    return _edit_node_local_users(servers, lambda users: [user for user in users if user.name not in names])


def set_node_local_user_passwords(servers: Mapping[int, ServerConfig], order: models.ChangeUsers) -> list[ServerConfig]:
    """Apply new passwords to the node-local accounts that `kingbus server start` created, and return the nodes' port
    configurations that changed.
    """
    given = {user.key: user for user in order.users}
    return _edit_node_local_users(
        servers,
        lambda users: [
            _apply_change_to_user(user, given[get_user_account_key(user)], order)
            if get_user_account_key(user) in given
            else user
            for user in users
        ],
    )


def _edit_node_local_users(
    servers: Mapping[int, ServerConfig], change: Callable[[Sequence[User]], Sequence[User]]
) -> list[ServerConfig]:
    """Apply `change` to the list of node-local accounts (from `kingbus server start`) in each node's port
    configuration, and return copies of the configurations that changed.
    """
    changed: list[ServerConfig] = []
    for server in servers.values():
        config = copy_protobuf_message(server)
        del config.users[:]
        config.users.extend(change(server.users))
        if config != server:
            changed.append(config)
    return changed


def node_local_user_names(servers: Mapping[int, ServerConfig]) -> set[str]:
    """Return the names of the node-local accounts that `kingbus server start` created on any node."""
    return {user.name for server in servers.values() for user in server.users}


def list_users_for_listener(cluster: Mapping[str, User], own: Sequence[User], channel: int) -> list[RelayUserAccount]:
    """List the accounts that may log in at a node's port for replicas: the node-local accounts from
    `kingbus server start` (`own`), then the cluster-wide accounts.

    Node-local accounts are restricted to the port's replication channel. A node-local account is omitted if it would
    override a cluster-wide account that has `--tables` or `--queries-as`.
    """
    own = [user for user in own if not has_tables_or_queries_as(cluster.get(get_user_account_key(user), user))]
    keys = {get_user_account_key(user) for user in own}
    bound = (replace(user_from_stored_record(user), channel=channel) for user in own)
    return [*bound, *(user_from_stored_record(user) for key, user in cluster.items() if key not in keys)]
