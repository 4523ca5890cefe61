"""Creates the administrator that `auth.first-admin` names, once in the life of a cluster."""

from functools import partial

from kingbus.admin.api.member_requests import Forward
from kingbus.admin.users.changes import FIRST_ADMIN_PATH
from kingbus.base import log
from kingbus.base.pb.command_pb2 import User
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.daemon.startup.options import NodeOptions
from kingbus.relay.accounts.users import ADMIN, build_user_record
from kingbus.relay.log.relays import RelayStateMachine

_log = log.get_logger("daemon")


class FirstAdmin:
    """Offers the configured account to the leader, until the Raft log records such an offer."""

    def __init__(
        self, options: NodeOptions, *, relays: RelayStateMachine, forward: Forward, runner: ThreadRunner
    ) -> None:
        self._name = options.config.auth.first_admin
        self._password = options.credentials.first_admin_password
        self._relays = relays
        self._forward = forward
        self._runner = runner
        self._user: User | None = None

    async def step(self) -> None:
        if self._password is None or self._relays.state.had_first_admin:
            return
        if self._user is None:
            build = partial(build_user_record, native=False)
            self._user = await self._runner(build, self._name, self._password.reveal(), [ADMIN])
        await self._forward("PUT", FIRST_ADMIN_PATH, self._user)
