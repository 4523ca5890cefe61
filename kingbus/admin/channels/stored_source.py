"""Reads and updates the connection settings and the encrypted password of a channel's source server, which are kept in
the Raft log.
"""

from typing import Final

from kingbus.admin.api.codes import OTHER_PROMOTION
from kingbus.admin.api.errors import ConflictError, SourceRefusedError, UnavailableError
from kingbus.admin.channels import models
from kingbus.admin.common.operation import WRITE_ROUTE_ERROR_STATUSES, LeaderRoute
from kingbus.admin.common.proposals import propose
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.admin.users.capture import reject_relay_account_as_queries_as
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import Command, Promotion, SourceConfig
from kingbus.base.problems import ProblemCode
from kingbus.base.security.secrets import SOURCE_PASSWORD_CIPHER_CONTEXT, Secret, SecretError
from kingbus.base.texts import format_promotion_command
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.source.choice.records import SourceChoiceStore
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.promotion import PROMOTION_BEGUN, PROMOTION_SOURCE_SWITCHED

_log = get_logger("admin")

CHANGE_PASSWORD_PATH: Final = "/binlog/syncer/password"
NO_PASSWORD_TEXT: Final = "with the login aws-iam, the relay signs a token for each login, and takes no password"
BACK_TO_PASSWORD_HINT: Final = (
    "to use a password, stop the source, then: kingbus source set --login password --password-file FILE"
)


def require_chosen_source(records: SourceChoiceStore, what: str) -> None:
    """Raise UnavailableError if `what`, such as the promotion of a replica to source, cannot be written to the Raft
    log, because the relay has never replicated.
    """
    if not records.is_source_chosen:
        raise UnavailableError(
            f"cannot record {what}: the relay has not pulled from a source yet", hint="kingbus source status"
        )


class StoredSourceSettings:
    """Gives access to the source server's connection settings and password that the Raft log holds for one replication
    channel.
    """

    TAG = "source"

    def __init__(
        self,
        *,
        node: RaftDriver,
        relays: RelayStateMachine,
        channel: int,
        receiver: BinlogReceiver,
        keys: ClusterKeyDistributor,
    ) -> None:
        self._node = node
        self._relays = relays
        self._channel = channel
        self._channel_log = relays.channels[channel]
        self._receiver = receiver
        self._keys = keys
        self.lock = receiver.settings_lock
        """Serializes changes to the source settings. Testing new settings takes seconds, during which another request
        must not change them.
        """

    def config(self) -> SourceConfig:
        stored = self._channel_log.state.source_config
        if stored is None or not stored.addresses:
            raise ConflictError(
                "this operation needs a source server, but no source is stored in the cluster's configuration",
                hint="configure a source server first: kingbus source set",
            )
        return copy_protobuf_message(stored)

    def channel_name(self) -> str:
        names = {number: name for name, number in self._relays.state.channels.items()}
        return names.get(self._channel, "")

    def find_password_for_user(self, user: str) -> Secret | None:
        """Return the saved replication password if `user` is the saved replication user. Return None for another user,
        for a login with tokens, or if this node cannot decrypt the password.
        """
        stored = self._channel_log.state.source_config
        if stored is None or not stored.addresses or stored.user != user or stored.login:
            return None
        try:
            return Secret(self.password())
        except KingbusError:
            return None

    def password(self) -> str:
        stored = self._channel_log.state.source_config
        if stored is None or not stored.HasField("password"):
            return ""
        secret = self._keys.secret
        if secret is None:
            raise UnavailableError("this node does not have the cluster key yet")
        try:
            return secret.open(stored.password, SOURCE_PASSWORD_CIPHER_CONTEXT)
        except SecretError as error:
            raise ConflictError(f"the stored password cannot be read: {error}") from error

    async def propose(self, command: Command) -> None:
        kind = command.WhichOneof("kind")
        assert kind in {"source_config", "accept_gap", "history_differs"}, kind
        getattr(command, kind).channel = self._channel
        await propose(self._node, self._relays.state, command)

    async def encrypt_password_into_config(self, config: SourceConfig, password: str) -> None:
        """Encrypt the replication password with the cluster's encryption key, and set it in `config`.

        A source with login tokens gets none.
        """
        if config.login:
            config.ClearField("password")
            return
        config.password.CopyFrom(
            (await self._keys.wait_for_cluster_key()).encrypt_text(password, SOURCE_PASSWORD_CIPHER_CONTEXT)
        )

    @LeaderRoute(
        "PUT",
        CHANGE_PASSWORD_PATH,
        role=AdminApiRole.OPERATE,
        summary="Change the password for the source",
        audit_words="change/changed the password for the source",
        description="The leader first tests the new password on the current source. If the "
        "source refuses it, the saved password is kept. Replication is not interrupted, "
        "except that the relay connects again if `mysql_user` names another account.",
        error_statuses=(*WRITE_ROUTE_ERROR_STATUSES, 502),
        dials=(),
    )
    async def change_password(self, request: models.SourcePassword) -> str:
        """Test a new replication password by logging in to the current source, and then save it.
        Replication is not interrupted.
        """
        async with self.lock:
            if self.config().login:
                raise ConflictError(NO_PASSWORD_TEXT, hint=BACK_TO_PASSWORD_HINT)
            if request.mysql_user in {"", self.config().user}:
                await self.verify_and_store_password(request.mysql_password)
            else:
                await self._switch_account(request.mysql_user, request.mysql_password)
        return ""

    async def _switch_account(self, user: str, password: str) -> None:
        reject_relay_account_as_queries_as(self._relays.state.users.values(), self._channel, user)
        config = self.config()
        config.user = user
        await self._try_login(config, password)
        await self.encrypt_password_into_config(config, password)
        await self.propose(Command(source_config=config))
        _log.info("the source has another account", user=user)

    async def _try_login(self, config: SourceConfig, password: str) -> None:
        try:
            await self._receiver.query_server_info(config, password)
        except KingbusError as error:
            raise SourceRefusedError(str(error), hint=error.hint) from error

    async def verify_and_store_password(self, password: str) -> None:
        config = self.config()
        # Skip the test login if the password is unchanged, unless the source currently refuses that password. In that
        # case the operator may have just restored it on the source.
        codes = {each.code for each in self._receiver.status().problems}
        if self.password() == password and ProblemCode.SOURCE_PASSWORD not in codes:
            return
        await self._try_login(config, password)
        await self._propose_password(config, password)
        _log.info("the source has another password", user=config.user)

    async def _propose_password(self, config: SourceConfig, password: str) -> None:
        """Store the source's configuration with a new password, without interrupting replication."""
        await self.encrypt_password_into_config(config, password)
        config.channel = self._channel
        self._receiver.expect_password_change(config)
        await self.propose(Command(source_config=config))

    async def reencrypt_password(self) -> None:
        """During a key rotation, re-encrypt the saved replication password with the cluster's new encryption key."""
        async with self.lock:
            stored, secret = self._channel_log.state.source_config, self._keys.secret
            if stored is None or not stored.HasField("password") or secret is None:
                return
            if stored.password.key_id == secret.key_id:
                return
            password = self.find_password_for_user(stored.user)
            if password is None:
                # Leave a password that cannot be decrypted as it is; it was unreadable before the key change too.
                return
            await self._propose_password(copy_protobuf_message(stored), password.reveal())


def build_promotion_in_progress_error(record: Promotion) -> ConflictError:
    """Build the error for a request that arrives while a replica is still being promoted to source.
    The hint gives the commands that finish or call off that promotion.
    """
    finish = format_promotion_command(record.candidate)
    call_off = "kingbus source call-off --as USER"
    ways = {PROMOTION_BEGUN: f"finish it: {finish}; or call it off: {call_off}", PROMOTION_SOURCE_SWITCHED: finish}
    return ConflictError(
        f"this request conflicts with another change of source: the promotion of {record.candidate} is under way",
        hint=f"if no kingbus command or guard is still working on that promotion, {ways.get(record.state, call_off)}",
        code=OTHER_PROMOTION,
    )
