"""Applies the configuration's `users`."""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

import trio
from pydantic import ValidationError

from kingbus import log
from kingbus.admin.api import schema
from kingbus.admin.api.errors import BadRequestError
from kingbus.admin.users.changes import UserOperations
from kingbus.config import UserSection
from kingbus.daemon.configured.cut_files import refuse_cut_tables
from kingbus.daemon.configured.node_files import NodeFiles
from kingbus.daemon.configured.statements import Change, Statement
from kingbus.inputs.reasons import describe_invalid_value
from kingbus.security.secrets import Secret
from kingbus.state.relay_state import RelayState

_log = log.get_logger("daemon")

_PREFIX: Final = "users."


def _describe_user(user: UserSection, files: NodeFiles) -> Statement | None:
    values: dict[str, str | Secret] = {"role": user.role, "tables": ",".join(user.tables)}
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

    def __init__(self, *, state: Callable[[], RelayState], users: Callable[[], UserOperations]) -> None:
        self._state = state
        self._users = users
        self._hashing = trio.Lock()  # Each hash takes 16 MiB.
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

    async def may_retry(self, subject: str) -> bool:  # noqa: ARG002
        return True

    async def apply(self, subject: str, change: Change) -> None:
        name = subject.removeprefix(_PREFIX)
        if not change.values:
            await self._users().drop_user_of_files(name)
            return
        given = {key: text for key in change.values if (text := change.text(key))}
        try:
            request = schema.CreateUser.model_validate({"name": name, **given})
        except ValidationError as error:
            detail = error.errors()[0]
            key = ".".join(map(str, detail["loc"]))
            raise BadRequestError(f"{key}: {describe_invalid_value(detail)}") from None
        stored = self._state().users.get(name)
        if "tables" in change.changed and (stored is None or stored.is_of_files):
            before = self._last_tables.get(name, ()) if stored is None else stored.tables
            refuse_cut_tables(name, before, request.tables or (), exists=stored is not None, is_open=change.may_be_cut)
        async with self._hashing:
            await self._users().store_user_of_files(request, change.changed)
        if request.tables and change.changed & {"tables", "queries_as"}:
            for warning in await self._users().list_slips(name):
                _log.warning("check the tables of a user of the files", user=name, reason=warning)
