"""Changes of users between members of this version and of 0.2.0."""

from dataclasses import replace
from typing import Any

import pytest

from kingbus.accounts.users import build_user_record, matches_stored_password
from kingbus.admin.api.errors import BadRequestError, status_of
from kingbus.admin.api.member_requests import packed
from kingbus.admin.api.schema import ChangeUser, ChangeUsers, CreateUser
from kingbus.admin.users.changes import CHANGE_USERS_PATH, LEGACY_STORE_USER_PATH
from kingbus.errors import KingbusError
from kingbus.pb.command_pb2 import User
from tests.support.admin.fakes import Pair


async def test_user_update_is_split_into_several_requests_for_a_leader_on_an_older_version() -> None:
    """It does not know `only_rights`."""
    pair = Pair()
    known = pair.n1.operations.forwarding.known
    now = known["PUT", CHANGE_USERS_PATH]

    async def before(by: Any, request: ChangeUsers) -> object:
        if "only_rights" in request.model_fields_set:
            raise BadRequestError("only_rights is not known")
        return await now.handler_method(by, request)

    known["PUT", CHANGE_USERS_PATH] = replace(now, handler_method=before)
    users = pair.n2.operations.users
    made = await users.create(CreateUser(name="app", host="10.1.%", role="admin"))
    assert (made.host, made.role) == ("10.1.%", "admin")
    await users.change(ChangeUser(name="app", role="read", password="new"))
    (stored,) = pair.shared.state.users.values()
    assert (list(stored.rights), matches_stored_password(stored, "new")) == (["monitor"], True)


async def test_user_changes_forwarded_by_an_older_member_are_applied() -> None:
    """Repeating a creation changes nothing; a change keeps what it does not name."""
    pair = Pair()
    forward = pair.n2.operations.forward
    user = build_user_record("ana", "old", ("admin",))
    for _ in range(2):
        await forward("POST", LEGACY_STORE_USER_PATH, packed(user))
        assert pair.shared.state.users["ana"] == user
    await forward("PUT", LEGACY_STORE_USER_PATH, packed(build_user_record("ana", "new", ())))
    assert list(pair.shared.state.users["ana"].rights) == ["admin"]
    await forward("PUT", LEGACY_STORE_USER_PATH, packed(User(name="ana", rights=["monitor"])))
    stored = pair.shared.state.users["ana"]
    assert (list(stored.rights), matches_stored_password(stored, "new")) == (["monitor"], True)
    with pytest.raises(KingbusError) as refused:
        await forward("POST", LEGACY_STORE_USER_PATH, packed(user))
    assert status_of(refused.value) == 409
