"""Applies the configuration's `users`."""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

import trio
from pydantic import ValidationError

from kingbus.admin.api.errors import BadRequestError, ConflictError, UnavailableError
from kingbus.admin.users.capture_checks import TableListError
from kingbus.admin.users.changes import UserOperations
from kingbus.admin.users.models import CreateUser
from kingbus.base import log
from kingbus.base.errors import UnacceptedRiskError
from kingbus.base.inputs.reasons import describe_invalid_value
from kingbus.base.pb.command_pb2 import User
from kingbus.base.security.secrets import Secret
from kingbus.base.texts import format_shell_arguments
from kingbus.daemon.config import UserSection
from kingbus.daemon.configured.cut_files import refuse_cut_tables
from kingbus.daemon.configured.node_files import NodeFiles
from kingbus.daemon.configured.statements import Change, Statement
from kingbus.relay.accounts.users import matches_stored_password
from kingbus.relay.replicas.proxy.source_access import current_source_server
from kingbus.relay.state.accounts import ANY_HOST
from kingbus.relay.state.relay_state import RelayState

_log = log.get_logger("daemon")

_PREFIX: Final = "users."
_ACCEPTING_KEYS: Final = ("accept_missing_tables", "accept_cascades")
_LIST_PAUSE_SECONDS: Final = 15.0
_REFUSED_LOGIN_PAUSE_SECONDS: Final = 3600.0
"""Failed logins can lock the account at the source."""


def _describe_user(user: UserSection, files: NodeFiles) -> Statement | None:
    values: dict[str, str | Secret] = {"role": user.role, "tables": ",".join(user.tables)}
    values |= {key: "true" for key in _ACCEPTING_KEYS if getattr(user, key)}
    if user.queries_as:
        values |= {"queries_as": user.queries_as, "queries_login": user.queries_login}
    for key, path in (("password", user.password_file), ("queries_password", user.queries_password_file)):
        if path is not None:
            if not files.passwords.get(path):
                return None
            values[key] = files.passwords[path]
    return Statement(values, is_news=True, may_be_cut=user.name == files.open_user)


class UserTopic:
    """The subjects `users.NAME`. Implements `Topic`."""

    retry_seconds_max = 10.0
    history_keys: Collection[str] = ("password", "tables")

    def __init__(self, *, state: Callable[[], RelayState], users: Callable[[], UserOperations]) -> None:
        self._state = state
        self._users = users
        self._hashing = trio.Lock()  # Each hash takes 16 MiB.
        self._pause_ends: dict[str, float] = {}
        self._last_tables: dict[str, Sequence[str]] = {}
        """The last stored `tables` of each listed user. A file that is written slowly can drop a user, and then bring
        it back without its list.
        """

    def owns(self, subject: str) -> bool:
        return subject.startswith(_PREFIX)

    def describe(self, files: NodeFiles, noted: Collection[str]) -> Mapping[str, Statement]:
        config, state = files.config, self._state()
        self._last_tables |= {name: user.tables for name, user in state.users.items() if user.is_of_files}
        if files.is_fresh:
            return {}
        if files.started_with.first_admin_password is not None and not state.had_first_admin:
            return {}  # An administrator of `users` would keep `auth.first-admin` from being created.
        # The file of a node that has joined with a few keys says nothing against the users in the others' files.
        left = Statement(needs_all=not config.apply_changes and "users" not in config.model_fields_set)
        found: dict[str, Statement | None] = {subject: left for subject in noted if self.owns(subject)}
        found |= {_PREFIX + user.name: _describe_user(user, files) for user in config.users}
        return {subject: each for subject, each in found.items() if each is not None}

    def held(self, subject: str) -> str:  # noqa: ARG002
        """Return the same text always: a command such as `user drop` is what ends a refusal."""
        return ""

    async def may_retry(self, subject: str) -> bool:
        return trio.current_time() >= self._pause_ends.get(subject, 0)

    async def apply(self, subject: str, change: Change) -> None:
        name = subject.removeprefix(_PREFIX)
        self._pause_ends.pop(subject, None)
        if not change.values:
            await self._users().drop_user_of_files(name)
            return
        given = {key: key in _ACCEPTING_KEYS or text for key in change.values if (text := change.text(key))}
        try:
            request = CreateUser.model_validate({"name": name, **given})
        except ValidationError as error:
            detail = error.errors()[0]
            key = ".".join(map(str, detail["loc"]))
            raise BadRequestError(f"{key}: {describe_invalid_value(detail)}") from None
        stored = self._state().users.get(name)
        await self._refuse_older_files(request, stored, change.outdated & change.changed)
        if "tables" in change.changed and (stored is None or stored.is_of_files):
            before = self._last_tables.get(name, ()) if stored is None else stored.tables
            refuse_cut_tables(name, before, request.tables or (), exists=stored is not None, is_open=change.may_be_cut)
            needs_source = request.tables and request.queries_as and not request.accept_missing_tables
            if needs_source and current_source_server(self._state()) is None:
                raise UnavailableError("its `tables` cannot be checked until the relay has reached its source")
        try:
            async with self._hashing:
                warnings = await self._users().store_user_of_files(request, change.changed)
        except TableListError as error:
            pause = _REFUSED_LOGIN_PAUSE_SECONDS if error.is_login_refused else _LIST_PAUSE_SECONDS
            self._pause_ends[subject] = trio.current_time() + pause
            key = f"`{error.option.removeprefix('--')}: true`"
            raise UnacceptedRiskError(error.without_outcome(), option=key, instead=error.instead) from None
        for warning in warnings:
            _log.warning("check the tables of a user of the files", user=name, reason=warning)

    async def _refuse_older_files(self, request: CreateUser, stored: User | None, keys: Collection[str]) -> None:
        """Raise ConflictError if the `keys` would bring an earlier password or list back, and no command has."""
        name = format_shell_arguments(request.name, host=ANY_HOST)
        what, way = "", ""
        if "password" in keys and stored is None:
            what, way = "password", "give the user a new password"
        elif "password" in keys and stored is not None:
            async with self._hashing:
                if not await trio.to_thread.run_sync(matches_stored_password, stored, request.password or ""):
                    what, way = "password", f"run `kingbus user set {name} --password-file FILE`"
        if "tables" in keys and stored is not None and set(stored.tables) != set(request.tables or ()):
            what, way = "list of tables", f"run `kingbus user set {name} --tables LIST`"
        if what:
            raise ConflictError(
                f"the files have an earlier {what} of user {request.name}, and the members with newer files are gone",
                hint=f"give every member the newer files; or, to go back, {way}",
            )
