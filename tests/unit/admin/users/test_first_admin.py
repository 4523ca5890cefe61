"""`auth.first-admin` has an effect only once, and never on an existing account."""

import pytest

from kingbus.admin.users.plan import plan_first_admin
from kingbus.base.pb.command_pb2 import User, UserChanges
from kingbus.relay.accounts.users import ADMIN
from kingbus.relay.state.configuration import apply_user_changes
from kingbus.relay.state.relay_state import RelayState

ANA = User(name="ana", rights=[ADMIN])


@pytest.mark.parametrize("existing", [None, User(name="ana"), User(name="ben", rights=[ADMIN])])
def test_first_admin_replaces_nobody_and_never_returns(existing: User | None) -> None:
    state = RelayState()
    apply_user_changes(state, UserChanges(users=[existing] if existing else []))
    apply_user_changes(state, plan_first_admin(state, ANA))
    assert list(state.users.values()) == [existing or ANA]

    apply_user_changes(state, UserChanges(dropped=["ana", "ben"]))
    state = RelayState.from_record(state.to_record())
    apply_user_changes(state, plan_first_admin(state, ANA))
    assert not state.users
