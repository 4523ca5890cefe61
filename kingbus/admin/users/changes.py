"""The admin API routes that create, change and drop user accounts, which are valid for the API, the command line and
SQL.

The node that receives a request hashes the password, so the password itself is never forwarded. The Raft leader gets a
`ChangeUsers` request, as for SQL statements, and turns it into a Raft log command with the module `plan`.
"""

import json
import secrets
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import trio

from kingbus.admin.api.errors import BadRequestError, ConflictError, NotFoundError, UnavailableError
from kingbus.admin.api.member_requests import Forward, unpacked
from kingbus.admin.common.audit import AuditLogWriter, redact_request_body
from kingbus.admin.common.operation import (
    WRITE_ROUTE_ERROR_STATUSES,
    AppliedRaftState,
    ChannelName,
    ForwardedLeaderOperation,
    LostReplyRetryRule,
    Route,
)
from kingbus.admin.common.proposals import propose, require_command_version
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.admin.users import capture, models
from kingbus.admin.users.capture_checks import CaptureChecker
from kingbus.admin.users.plan import (
    build_change_users_request,
    list_names_losing_certificates,
    node_local_user_names,
    plan_first_admin,
    plan_user_changes,
    remove_node_local_users,
    set_node_local_user_passwords,
)
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.logins import AWS_IAM_LOGIN, mask_password_in_name
from kingbus.base.inputs.table_patterns import list_widening_patterns
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import Command, ServerConfig, SourceAccount, User, UserChanges
from kingbus.base.security.secrets import FORWARDING_PASSWORD_CIPHER_CONTEXT
from kingbus.base.texts import format_shell_arguments
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.accounts.hosts import InvalidAccountHostError, parse_account_host, split_user_and_host
from kingbus.relay.accounts.roles import AdminApiRole, highest_role_for_rights, right_required_for_role
from kingbus.relay.accounts.users import REPLICATION, allows_native_password, build_user_record, matches_stored_password
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.accounts import ANY_HOST, account_key, get_user_account_key
from kingbus.relay.state.command import MIN_VERSION_FOR_ACCEPTED_CASCADES
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.relay_state import RelayState

CHANGE_USERS_PATH: Final = "/internal/users"
FIRST_ADMIN_PATH: Final = "/internal/users/first-admin"
_ACCOUNTS_IN_HINT_MAX: Final = 5
_GENERATED_PASSWORD_BYTES: Final = 24
"""The random bytes of a generated password. They make 32 characters, the maximum for CHANGE REPLICATION SOURCE TO."""

_log = get_logger("admin")


def _are_users_dropped(applied: AppliedRaftState, body: Any) -> bool:
    keys = {account_key(user["name"], user.get("host", ANY_HOST)) for user in body["users"]}
    left = keys & set(applied.cluster_wide_state.users)
    return body["action"] == "drop" and not left


@dataclass(eq=False, repr=False, kw_only=True)
class LeaderUserStore:
    """The operations with which the leader validates changes to user accounts and writes them to the Raft log."""

    node: RaftDriver
    relays: RelayStateMachine
    keys: ClusterKeyDistributor
    audit: AuditLogWriter
    revoke_certificates: Callable[[Collection[str]], Awaitable[None]]
    lock: trio.Lock = field(default_factory=trio.Lock, init=False)
    """Held from validating an account change until it is in the Raft log, so that two concurrent requests cannot,
    for example, both create the same user.
    """

    @ForwardedLeaderOperation(
        "PUT",
        CHANGE_USERS_PATH,
        retry_rule=LostReplyRetryRule(
            already_done_http_status=404, is_done=_are_users_dropped, build_success_reply=lambda _applied, _body: []
        ),
    )
    async def change_users(self, request: models.ChangeUsers) -> list[str]:
        """On the Raft leader, validate an account change and write it to the Raft log. Return the accounts that were
        skipped, as with IF EXISTS.
        """
        async with self.lock:
            before = dict(self.relays.state.users) if request.tables is not None else {}
            change = plan_user_changes(self.relays.state, request)
            if change.changes is not None:
                self.validate_tables_and_queries_as(change.changes.users)
                if request.queries:
                    self._check_password_key_is_current(change.changes.users[0].queries)
                # Revoke first, because a repeated request would no longer find a dropped user.
                await self.revoke_certificates(list_names_losing_certificates(self.relays.state.users, change.changes))
                await propose(self.node, self.relays.state, Command(user_changes=change.changes))
                _log.info("users changed", action=request.action, users=",".join(request.names))
        for user in change.changes.users if change.changes is not None else ():
            if (old := before.get(get_user_account_key(user))) is not None:
                await self._audit_wider_tables(old, user, who="(files)" if request.is_of_files else "(command)")
            elif request.is_of_files and request.action == "create":
                # No request names this list, and the user may have had a narrower one before it was removed.
                await self._record("(files)", f"create user {user.name}", tables=_describe_tables(user))
        return change.skipped_account_keys

    async def _audit_wider_tables(self, old: User, new: User, *, who: str) -> None:
        if widening := list_widening_patterns(old.tables, new.tables):
            action = f"widen the tables of user {get_user_account_key(new)}"
            lists = {"before": _describe_tables(old), "after": _describe_tables(new)}
            await self._record(who, action, **lists, wider_by=",".join(each.removeprefix("!") for each in widening))

    async def _record(self, who: str, action: str, **fields: str) -> None:
        details = redact_request_body(json.dumps(fields).encode())
        await self.audit.record_request(who=who, address="", action=action, details=details)

    @ForwardedLeaderOperation("PUT", FIRST_ADMIN_PATH)
    async def store_first_admin(self, body: object) -> str:
        """Take a member's `auth.first-admin`, unless the cluster has taken one before."""
        user = unpacked(body, User())
        async with self.lock:
            if not self.relays.state.had_first_admin:
                changes = plan_first_admin(self.relays.state, user)
                await propose(self.node, self.relays.state, Command(user_changes=changes))
                if changes.users:
                    _log.info("first administrator created", user=user.name)
                else:
                    _log.warning("auth.first-admin is ignored: its name or an administrator exists")
        return ""

    def validate_tables_and_queries_as(self, changed: Iterable[User]) -> None:
        """Raise ConflictError if the `--tables` or `--queries-as` options of these users are too long, conflict with
        their rights, or use the relay's own account on the source.
        """
        users = {get_user_account_key(user): user for user in changed if capture.has_tables_or_queries_as(user)}
        if not users:
            return
        capture.enforce_table_patterns_size_limit({**self.relays.state.users, **users}.values())
        for user in users.values():
            capture.reject_incompatible_user_rights(user)
        for number, log in self.relays.channels.items():
            if (source := log.state.source_config) is not None:
                capture.reject_relay_account_as_queries_as(users.values(), number, source.user)

    def _check_password_key_is_current(self, account: SourceAccount) -> None:
        """Raise UnavailableError if a `--queries-as` password was encrypted with a cluster key that has since been
        rotated.

        The rotation may already have re-encrypted all stored passwords, so this one would become unreadable once the
        former key is dropped.
        """
        announced = self.relays.state.cluster_key
        if announced is not None and not account.login and announced.key_id != account.password.key_id:
            raise UnavailableError(
                "the user was not saved, because the cluster's encryption key was rotated while "
                "the password was being encrypted",
                hint="repeating is safe",
            )

    async def reencrypt_source_passwords(self) -> None:
        """During a key rotation, re-encrypt the stored `--queries-as` passwords of all users with the new
        cluster key.
        """
        async with self.lock:
            state, secret = self.relays.state, self.keys.secret
            users = list(capture.reencrypt_queries_as_passwords(state.users.values(), secret)) if secret else []
            if users:
                await propose(self.node, state, Command(user_changes=UserChanges(users=users)))


def _describe_tables(user: User) -> str:
    return ",".join(user.tables) or "all tables"


def no_such_user_error(name: str) -> NotFoundError:
    """Build the error for a user name that the cluster does not have."""
    return NotFoundError(f"no such user: {mask_password_in_name(name)}", hint="kingbus user list")


@dataclass(frozen=True, slots=True, kw_only=True)
class _ResolvedAccount:
    """The account that an admin request refers to. It may exist as a cluster-wide user, as a node-local user that
    `kingbus server start` created, or as both.
    """

    name: str
    host: str
    stored: User | None
    is_node_local: bool


@dataclass(eq=False, kw_only=True)
class UserOperations:
    """The admin API routes that list, create, change and drop user accounts. They run on the node that received the
    request, and forward changes to the leader.

    `states` returns the state of each replication channel by name. `checker` returns what tests `--tables` and
    `--queries-as` at a channel.
    """

    TAG = "users"

    node: RaftDriver
    states: Callable[[], Mapping[str, RelayState]]
    checker: Callable[[str], CaptureChecker]
    forward: Forward
    keys: ClusterKeyDistributor
    store_server: Callable[[ServerConfig], Awaitable[None]]

    @Route("GET", "/users", name="list_users", role=AdminApiRole.ADMIN, summary="List the users that may log in")
    def all(self, channel: ChannelName = "") -> list[models.UserData]:
        """List the users that may log in, sorted by name. With a channel, list only the users bound to it."""
        names = {number: name for name, number in self.states()[""].channels.items()}
        users = self.states()[""].users
        found = [
            _describe_user(user, names.get(user.channel, ""))
            for _, user in sorted(users.items())
            if not user.HasField("end")
        ]
        if channel:
            return [each for each in found if each.channel == channel]
        return sorted([*found, *self._list_node_local_users()], key=lambda each: each.name)

    @Route(
        "POST",
        "/users",
        role=AdminApiRole.ADMIN,
        summary="Create a user for API, command line and SQL",
        audit_words="create/created a user",
        error_statuses=WRITE_ROUTE_ERROR_STATUSES,
        dials=(),
    )
    async def create(self, request: models.CreateUser) -> models.NewUserData:
        """Create a user account. If the request has no password, generate one and return it in this reply; it cannot be
        retrieved later.
        """
        number, host = self._channel_number(request.channel), request.host or ANY_HOST
        captured = await self._build_table_and_query_fields(request, request.name, User())
        password = request.password or secrets.token_urlsafe(_GENERATED_PASSWORD_BYTES)
        right = right_required_for_role(AdminApiRole[request.role.upper()])
        # Store the weaker, unsalted password digests only for the replication role. Replicas need them for
        # `mysql_native_password` and for logins without TLS; other roles do not.
        user = await _build_user_with_password(request.name, password, native=right == REPLICATION)
        user.MergeFrom(User(host=host, rights=[right], channel=number))
        order = build_change_users_request(user, is_new=True).model_copy(update=captured)
        warnings = await self._check_capture(request, User(name=request.name), order) if captured else []
        await self._send_change_to_leader(order)
        reply = self._build_user_reply(request.name, host, "" if request.password else password)
        reply.warnings = [*warnings, *capture.table_filter_bypass_warnings(reply)] if captured else []
        return reply

    @Route(
        "PUT",
        "/users",
        name="change_user",
        role=AdminApiRole.ADMIN,
        summary="Change a user's role, password, tables or account at the source",
        audit_words="change/changed a user",
        error_statuses=WRITE_ROUTE_ERROR_STATUSES,
        dials=(),
    )
    async def change(self, request: models.ChangeUser) -> models.NewUserData:
        """Change a user's role, password, `--tables` or `--queries-as` options. The role of an account that
        `kingbus server start` created cannot be changed here.
        """
        options: dict[str, object] = {"role": request.role, "new_password": request.new_password}
        if request.password is not None:
            options["password_file"] = "FILE"
        options |= request.model_dump(include={"all_tables", "queries_as", "queries_login", "no_queries"})
        options |= request.model_dump(include={"accept_missing_tables", "accept_cascades"})
        options["tables"] = ",".join(request.tables or ())
        if request.queries_password is not None:
            options["queries_password_file"] = "FILE"
        account = self._resolve_account(request, "kingbus user set", options)
        stored = account.stored
        if stored is None and request.role is not None:
            raise ConflictError(
                f"user {account.name} is a listener's own",
                hint="this user's rights change only when the port for replicas is started "
                "again with `kingbus server start`",
            )
        captured = await self._build_table_and_query_fields(request, account.name, stored or User())
        if request.all_tables:
            captured["tables"] = []
        if request.no_queries:
            captured["queries"] = ""
        rights = [right_required_for_role(AdminApiRole[request.role.upper()])] if request.role else []
        password = request.password or ""
        if request.new_password:
            password = secrets.token_urlsafe(_GENERATED_PASSWORD_BYTES)
        user = User(name=account.name)
        if password:
            # Decide whether to store the new password for `mysql_native_password` too. Accounts from `server start`
            # always need that. Otherwise it depends on whether the new role is `replication`, or, without a new role,
            # on how the old password was stored.
            native = account.is_node_local or (REPLICATION in rights if rights else allows_native_password(stored))
            user = await _build_user_with_password(account.name, password, native=native)
        user.MergeFrom(User(host=account.host, channel=self._channel_number(request.channel)))
        if account.is_node_local and password:
            await self._store_node_local_users(
                partial(set_node_local_user_passwords, order=build_change_users_request(user, is_new=False))
            )
        warnings: list[str] = []
        if stored is not None:
            user.rights.extend(rights)
            order = build_change_users_request(user, is_new=False).model_copy(update=captured)
            warnings = await self._check_capture(request, stored, order) if captured else []
            await self._send_change_to_leader(order)
        shown = password if request.new_password else ""
        reply = self._build_user_reply(account.name, account.host, shown, is_own=stored is None)
        reply.warnings = [*warnings, *capture.table_filter_bypass_warnings(reply)] if captured else []
        return reply

    @Route(
        "DELETE",
        "/users",
        role=AdminApiRole.ADMIN,
        summary="Drop a user",
        audit_words="drop/dropped a user",
        error_statuses=WRITE_ROUTE_ERROR_STATUSES,
    )
    async def drop(self, request: models.NameUser) -> list[models.UserData]:
        """Drop a user; returns the remaining users."""
        account = self._resolve_account(request, "kingbus user drop", {})
        if account.is_node_local:
            await self._store_node_local_users(partial(remove_node_local_users, names={account.name}))
        if account.stored is not None:
            user = models.ChangedUser(name=account.name, host=account.host)
            within = self._channel_number(request.channel)
            await self._send_change_to_leader(models.ChangeUsers(action="drop", users=[user], within=within))
        return self.all(request.channel)

    async def store_user_of_files(self, request: models.CreateUser, changed: Collection[str]) -> list[str]:
        """Create a user of the configuration's `users`, or set its `changed` fields. Warns and raises like `create`."""
        name, password = request.name, request.password or ""
        stored = self.states()[""].users.get(name)
        if stored is not None and not stored.is_of_files:
            raise ConflictError(
                f"user {name} was made by a command, and is left alone",
                hint=f"to let the files make it anew: kingbus user drop {format_shell_arguments(name, host=ANY_HOST)}",
            )
        fields: dict[str, object] = {"tables": [], "queries": ""} if stored is not None else {}
        fields |= await self._build_table_and_query_fields(request, name, User())
        rights = [right_required_for_role(AdminApiRole[request.role.upper()])]
        sets_password = stored is None or "password" in changed
        native = REPLICATION in rights
        if stored is not None:
            if "tables" not in changed:
                del fields["tables"]
                fields.pop("accepts_cascades", None)
            if "accept_cascades" in changed:
                fields["accepts_cascades"] = request.accept_cascades
            if not any(key.startswith("queries") for key in changed):
                del fields["queries"]
            if "role" not in changed:
                rights, native = [], allows_native_password(stored)
            elif not sets_password and native != allows_native_password(stored):
                # The new role needs other hashes, but a password that a command has set since must stay.
                sets_password = await trio.to_thread.run_sync(matches_stored_password, stored, password)
        user = await _build_user_with_password(name, password, native=native) if sets_password else User(name=name)
        user.rights.extend(rights)
        order = build_change_users_request(user, is_new=stored is None)
        order = order.model_copy(update=fields | {"is_of_files": True})
        is_due = request.tables and (stored is None or "tables" in changed or "queries_as" in changed)
        warnings = await self._check_capture(request, stored or User(name=name), order) if is_due else []
        await self._send_change_to_leader(order)
        return warnings

    async def drop_user_of_files(self, name: str) -> None:
        """Drop a user that has left the configuration's `users`, unless a command has made it."""
        stored = self.states()[""].users.get(name)
        if stored is not None and stored.is_of_files:
            users = [models.ChangedUser(name=name)]
            await self._send_change_to_leader(
                models.ChangeUsers(action="drop", users=users, lenient=True, is_of_files=True)
            )

    async def _build_table_and_query_fields(
        self, request: models.CaptureOptions, name: str, stored: User
    ) -> dict[str, object]:
        """Convert a request's `--tables` and `--queries-as` options to fields of a `ChangeUsers` request, encrypting
        the `--queries-as` password with the cluster key.
        """
        fields: dict[str, object] = {"tables": request.tables} if request.tables else {}
        if request.accept_cascades:
            # A leader of 0.9.0 would only say that it does not know the field.
            require_command_version(self.node, self.states()[""], MIN_VERSION_FOR_ACCEPTED_CASCADES)
            fields["accepts_cascades"] = True
        user = request.queries_as or stored.queries.user
        if request.queries_login == AWS_IAM_LOGIN:
            if not user:
                raise BadRequestError(
                    f"user {name} has no account at the source to log in with tokens",
                    hint="name one: --queries-as SOURCE_USER",
                )
            account = SourceAccount(user=user, login=AWS_IAM_LOGIN, id=secrets.token_bytes(8))
            fields["queries"] = capture.encode_source_account(account)
        elif request.queries_password is not None:
            if stored.queries.login and request.queries_login is None and request.queries_as is None:
                raise BadRequestError(
                    f"the queries of user {name} log in with tokens, and take no password",
                    hint="to use a password, add: --queries-login password",
                )
            if not user:
                raise BadRequestError(
                    f"a password for forwarded queries was given, but user {name} has no account "
                    "at the source to use it with",
                    hint="name one: --queries-as SOURCE_USER",
                )
            sealed = (await self.keys.wait_for_cluster_key()).encrypt_text(
                request.queries_password, FORWARDING_PASSWORD_CIPHER_CONTEXT
            )
            account = SourceAccount(user=user, password=sealed, id=secrets.token_bytes(8))
            fields["queries"] = capture.encode_source_account(account)
        if fields and any(name in node_local_user_names(each) for each in self._listener_configs_by_channel()):
            raise capture.build_user_name_clash_error(name)
        return fields

    async def _check_capture(
        self, request: models.CreateUser | models.ChangeUser, stored: User, order: models.ChangeUsers
    ) -> list[str]:
        """Return the warnings about the user that `order` would make of `stored`, or raise TableListError."""
        user = capture.apply_tables_and_queries_as(copy_protobuf_message(stored), order)
        names = {number: name for name, number in self.states()[""].channels.items()}
        return await self.checker(request.channel or names.get(stored.channel, "")).check_change(
            user,
            accepted=(user if request.accept_missing_tables else stored).tables,
            is_list_new=set(user.tables) != set(stored.tables),
        )

    async def _send_change_to_leader(self, order: models.ChangeUsers) -> None:
        await self.forward("PUT", CHANGE_USERS_PATH, order.model_dump(exclude_defaults=True))

    def has_admin_named(self, name: str) -> bool:
        """Return whether a user with this name has the role admin, on this node or on another."""
        return any((each.name, each.role) == (name, str(AdminApiRole.ADMIN)) for each in self.all())

    def _list_node_local_users(self) -> Iterable[models.UserData]:
        """Yield the node-local accounts that `kingbus server start` created, each with the names of the nodes that
        accept it.
        """
        nodes: dict[tuple[str, str, AdminApiRole], list[str]] = defaultdict(list)
        for channel, state in self.states().items():
            for member in self.node.cluster:
                server = state.servers.get(member.id)
                for user in server.users if server is not None else ():
                    nodes[user.name, channel, highest_role_for_rights(user.rights)].append(member.name)
        for (name, channel, role), members in nodes.items():
            yield models.UserData(name=name, role=str(role), channel=channel, listener_of=sorted(members))

    def _resolve_account(
        self, request: models.NameUser, command: str, options: Mapping[str, object]
    ) -> _ResolvedAccount:
        """Find the account that a request names. If it gives no host, use the only account of that name, or else
        `name@%`.

        Raises NotFoundError, or ConflictError if the name is ambiguous. `command` and `options` are used to suggest a
        full command line for each matching account.
        """
        number, listed = self._channel_number(request.channel), self.all(request.channel)
        name, host = request.name, request.host
        # Try the whole text as a name first, because a name may itself contain an @.
        is_name = host is not None or any(each.name == name for each in listed)
        if not is_name and (parts := split_user_and_host(name)) is not None:
            with suppress(InvalidAccountHostError):
                name, host = parts[0], parse_account_host(parts[1]).text
        hosts = sorted({each.host for each in listed if each.name == name})
        if host is None:
            host = hosts[0] if len(hosts) == 1 else ANY_HOST
        if host not in hosts:
            if not hosts:
                raise no_such_user_error(request.name)
            choices = (
                format_shell_arguments(name, host=each, channel=request.channel, **options)
                for each in hosts[:_ACCOUNTS_IN_HINT_MAX]
            )
            hint = "name its host: " + " or ".join(f"`{command} {each}`" for each in choices)
            if (name, request.host) == (request.name, None):
                raise ConflictError(f"user {name} has {len(hosts)} accounts", hint=hint)
            raise NotFoundError(f"no such user: {name}@{host}", hint=hint)
        key = account_key(name, host)
        stored = self.states()[""].users.get(key)
        return _ResolvedAccount(
            name=name,
            host=host,
            stored=None if stored is None or stored.HasField("end") else stored,
            is_node_local=not number
            and any(key in node_local_user_names(each) for each in self._listener_configs_by_channel()),
        )

    def _listener_configs_by_channel(self) -> Iterator[Mapping[int, ServerConfig]]:
        """For each replication channel, yield the address and accounts of every node's port for replicas, keyed by
        member id. Nodes that were removed from the cluster are omitted.
        """
        members = {member.id for member in self.node.cluster}
        for state in self.states().values():
            yield {number: each for number, each in state.servers.items() if number in members}

    async def _store_node_local_users(
        self, change: Callable[[Mapping[int, ServerConfig]], Iterable[ServerConfig]]
    ) -> None:
        changed = [config for servers in self._listener_configs_by_channel() for config in change(servers)]
        for config in changed:
            await self.store_server(config)

    def _channel_number(self, channel: str) -> int:
        if not channel:
            return 0
        number = self.states()[""].channels.get(channel)
        if number is None:
            raise NotFoundError(f"no such channel: {channel}", hint="kingbus channel list")
        return number

    def _build_user_reply(self, name: str, host: str, password: str, *, is_own: bool = False) -> models.NewUserData:
        for each in self.all():
            if (each.name, each.host, bool(each.listener_of)) == (name, host, is_own):
                return models.NewUserData(**dict(each), password=password or None)
        raise no_such_user_error(name)  # The user is missing only if another request has dropped it meanwhile.


def _describe_user(user: User, channel: str) -> models.UserData:
    return models.UserData(
        name=user.name,
        host=user.host or ANY_HOST,
        role=str(highest_role_for_rights(user.rights)),
        channel=channel,
        tables=list(user.tables),
        queries_as=user.queries.user,
        queries_login=user.queries.login,
    )


async def _build_user_with_password(name: str, password: str, *, native: bool) -> User:
    """Hash a password in a thread and return the user for storing. Raises BadRequestError if it is unusable."""
    try:
        make = partial(build_user_record, name, password, (), native=native)
        return await trio.to_thread.run_sync(make)
    except KingbusError as error:
        raise BadRequestError(f"password: {error}") from error
