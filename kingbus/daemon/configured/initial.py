"""Copies the source, the port for replicas and the channels from the configuration file into the Raft log.

The file provides only initial values. Afterwards the Raft log has precedence, and differences are reported as warnings.
There are exceptions: what a standalone node's command line names overrides its log, a changed password file is always
applied (see `given_password`), and so is a changed source with `apply-changes` (see `source_topic`). This module must
not depend on how anything is replicated.

The administrator that `auth.first-admin` names is created here too, once in the life of a cluster.
"""

from collections.abc import Iterable, Iterator
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import partial

from kingbus.admin.api.errors import BadRequestError, ConflictError
from kingbus.admin.api.member_requests import Forward
from kingbus.admin.channels.described_source import DescribedSource
from kingbus.admin.channels.listener import ReplicaPortController
from kingbus.admin.channels.models import AddChannel
from kingbus.admin.channels.source import SourceOperations
from kingbus.admin.channels.source_keys import list_values
from kingbus.admin.channels.stored_source import CHANGE_PASSWORD_PATH
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.admin.users.changes import FIRST_ADMIN_PATH
from kingbus.base import log
from kingbus.base.errors import ConfigProblem, KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.inputs.logins import encode_login
from kingbus.base.pb.command_pb2 import SourceConfig, TlsOptions, User
from kingbus.base.problems import ProblemCode
from kingbus.base.security.secrets import Secret
from kingbus.base.texts import quote_shell_words
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.daemon.config import ChannelServerSection, Config, ServerSection, SourceSection
from kingbus.daemon.config import TlsOptions as ConfiguredTls
from kingbus.daemon.config.credentials import SERVER_PASSWORD_ENV_VARIABLE, SOURCE_PASSWORD_ENV_VARIABLE
from kingbus.daemon.configured.given_password import PasswordDigestStore
from kingbus.daemon.startup.options import NodeOptions
from kingbus.mysql.servers.server_info import AUTO_MODE
from kingbus.relay.accounts.users import ADMIN, build_user_record, matches_stored_password, stored_fast_auth_digest
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.source.monitor.group_role import encode_follow_option
from kingbus.relay.source.session_plan import describe_invalid_source_config, encode_connect_timeout_for_raft

_log = log.get_logger("daemon")


@dataclass(frozen=True, slots=True, kw_only=True)
class ChannelSettings:
    """The settings of one replication channel as given in this node's configuration file: its source, its port for
    replicas, and their passwords.

    `config_key_prefix`, such as `channels.shop.`, is put before configuration keys in messages.
    """

    channel: str = ""
    config_key_prefix: str = ""
    source: SourceConfig | None = None
    source_password: Secret | None = None
    source_password_origin: str = ""
    """The name of the file or environment variable that contains the source's password."""
    source_password_file: str = ""
    applies_changes: bool = False
    """Whether `source_topic` applies changes of the source, and reports differences."""
    listen_address: Address | None = None
    advertised_address: Address | None = None
    """The address that is advertised to replicas for connecting to this node. Port 0 stands for the port on which the
    node actually listens.
    """
    listener_user: str = ""
    replica_login_password: Secret | None = None
    server_password_origin: str = ""
    overrides_stored_settings: bool = False
    """Whether these settings override the settings stored in the Raft log. That is the case for the command-line
    arguments of a standalone node. Settings that those do not name stay as they are stored.
    """
    names_mode: bool = False
    names_listen_address: bool = False


def channel_settings(options: NodeOptions, name: str) -> ChannelSettings:
    """Return the configured settings of the channel `name`.

    Named channels are configured under the key `channels`.
    """
    config, is_default = options.config, not name
    advertise = config.server.advertise if config.server is not None else None
    if advertise is not None and not is_default:
        advertise = replace(advertise, port=0)
    section = config if is_default else next((each for each in config.channels if each.name == name), None)
    if section is None:
        return ChannelSettings(advertised_address=advertise)
    source, server = section.source, section.server
    credentials = options.credentials if is_default else options.credentials.channels[name]
    return ChannelSettings(
        channel=name,
        config_key_prefix=name and f"channels.{name}.",
        source=to_stored_source_config(source, config.source_tls_options(source)),
        source_password=credentials.source_password,
        source_password_origin=_password_file_or_variable_name(source, "" if name else SOURCE_PASSWORD_ENV_VARIABLE),
        source_password_file=_password_file_or_variable_name(source),
        applies_changes=config.apply_changes,
        listen_address=server.addr if server is not None else None,
        advertised_address=(server.advertise if server is not None else None) or advertise,
        listener_user=server.user if server is not None else "",
        replica_login_password=credentials.server_password,
        server_password_origin=_password_file_or_variable_name(server, "" if name else SERVER_PASSWORD_ENV_VARIABLE),
        overrides_stored_settings=is_default and options.is_standalone,
        names_mode=source is not None and "mode" in source.model_fields_set,
        names_listen_address=options.names_listen_address,
    )


def _password_file_or_variable_name(
    section: SourceSection | ServerSection | ChannelServerSection | None, variable: str = ""
) -> str:
    file = section.password_file if section is not None else None
    return str(file) if file is not None else variable


@dataclass(eq=False, repr=False)
class StoredSourcePassword:
    """Reads and replaces the password, stored in the Raft log, with which the relay logs in to its source. Implements
    `StoredPassword`.

    Any member may request a change. The leader tests the new password by logging in to the source before storing it.
    """

    user: str
    channel: str
    source: SourceOperations
    operations: AdminOperationRegistry

    def current_value(self) -> Secret | None:
        """Return the source server's password from the Raft log, or None if the log's source uses another user than the
        configuration file does.
        """
        return self.source.stored.find_password_for_user(self.user)

    async def matches(self, password: Secret) -> bool:
        """Return whether `password` is the stored password."""
        return self.current_value() == password

    async def replace(self, password: Secret) -> None:
        """Have the leader test `password` at the source server and store it in the Raft log. Raises a KingbusError if
        the source refuses the login.
        """
        body = {"channel": self.channel, "mysql_password": password.reveal()}
        await self.operations.forward("PUT", CHANGE_PASSWORD_PATH, body)

    async def may_retry(self) -> bool:
        """Return whether a password that the source server refused may be tried again.

        Return False while replication from the source is running, because repeated failed logins could lock the account
        that replication uses.
        """
        try:
            reply = await self.operations.sources.receiver(self.channel)
        except KingbusError:
            return False
        return bool(reply["status"] != "running")

    async def is_locked_out(self) -> bool:
        try:
            reply = await self.operations.sources.receiver(self.channel)
        except KingbusError:
            return False
        return bool(reply["status"] != "running" and reply.get("error_code") == ProblemCode.SOURCE_PASSWORD)


@dataclass(eq=False, repr=False)
class StoredReplicaLoginPassword:
    """Gives access to the replicated password with which replicas log in to this node. Implements `StoredPassword`."""

    user: str
    listener: ReplicaPortController
    runner: ThreadRunner

    def current_value(self) -> bytes | None:
        """Return the stored hash of the password with which replicas log in, or None if the Raft log has no such user
        for this node's listener.
        """
        user = self.listener.find_listener_user(self.user)
        return user.sha2_verifier if user is not None else None

    async def matches(self, password: Secret) -> bool:
        """Return whether `password` matches the stored hash of the password with which replicas log in. Hashing takes
        about 50 ms.
        """
        user = self.listener.find_listener_user(self.user)
        if user is None or not await self.runner(matches_stored_password, user, password.reveal()):
            return False
        if stored_fast_auth_digest(user) is None:
            # Store the password again, because an earlier version saved no digest for fast `caching_sha2_password`
            # logins.
            await self.replace(password)
        return True

    async def replace(self, password: Secret) -> None:
        """Change the password with which replicas log in to this node. Connected replicas stay connected, but need the
        new password at their next login.
        """
        await self.listener.change_password(self.user, password.reveal())

    async def may_retry(self) -> bool:
        """Return True: retrying a change of the replicas' password is always safe, because it involves no login to a
        MySQL server that could lock the account.
        """
        return True

    async def is_locked_out(self) -> bool:
        return False


@dataclass(eq=False, repr=False)
class SourceConfigInitializer:
    """Copies a channel's `source` settings from the configuration file into the Raft log at the first start, and
    afterwards warns if the file and the log differ.

    It keeps the channel's configured `settings`, and the objects that compare them with the Raft log (`described`)
    and write them to it (`source`).
    """

    settings: ChannelSettings
    _: KW_ONLY
    node: RaftDriver
    described: DescribedSource
    source: SourceOperations
    keys: ClusterKeyDistributor
    _is_stored: bool = field(default=False, init=False)
    _refusal: str = field(default="", init=False)
    _difference_logged: str = field(default="", init=False)

    async def store_initial_settings(self) -> None:
        """On the leader, write the configuration file's source settings to the Raft log if the log has never had a
        source.

        A standalone node's command line also changes a source that is already stored, once for each start.
        """
        configured = self.settings.source
        if not self.node.leadership.is_ready:
            return
        await self.source.record_trial_restore()
        await self.source.release_held_semi_sync()
        if configured is None:
            return
        await self.keys.wait_for_cluster_key()
        given = self.settings.source_password
        password = given.reveal() if given is not None else ""
        if self.source.has_never_stored_source:
            if given is None and self.settings.source_password_file:
                return  # The file is missing. `source_topic` stores the source once a majority has the password.
            await self.source.store_initial_source(configured, password)
        elif self.settings.overrides_stored_settings and not self._is_stored:
            try:
                await self.source.apply_command_line(self._named_settings(configured), password)
            except (BadRequestError, ConflictError) as error:
                self._refusal = error.explain()
        self._is_stored = True
        difference = self.describe_mismatch()
        if difference != self._difference_logged:
            self._difference_logged = difference
            if difference:
                _log.warning(difference)

    def _named_settings(self, configured: SourceConfig) -> SourceConfig:
        """Return the settings that a standalone node's command line names. All others are empty."""
        mode = configured.mode if self.settings.names_mode else ""
        return SourceConfig(addresses=configured.addresses, user=configured.user, flavor=configured.flavor, mode=mode)

    def _describe_command_line_mismatch(self, configured: SourceConfig) -> str:
        if not self._is_stored or not self.source.find_command_line_changes(self._named_settings(configured)):
            return ""
        if self._refusal:
            return f"source: the stored settings stay, because those of the command line are refused: {self._refusal}"
        return "source: the stored settings differ from the command line, which changes them at the next start"

    def describe_mismatch(self) -> str:
        """Return a warning if the source settings in the configuration file differ from the settings in the Raft log.
        Otherwise return an empty string.
        """
        settings = self.settings
        if settings.source is None or settings.applies_changes:
            return ""
        if settings.overrides_stored_settings:
            return self._describe_command_line_mismatch(settings.source)
        wanted = list_values(settings.source)
        text = self.described.describe_difference(wanted, settings.source_password_file, expects_failovers=False)
        return text and f"{settings.config_key_prefix}source: {text}"


@dataclass(eq=False, repr=False)
class ConfiguredChannelCreator:
    """Creates, in the Raft log, the replication channels that the configuration file lists under `channels`.

    Each channel is created only once: a channel that an operator has removed stays removed.
    """

    config: Config
    _: KW_ONLY
    node: RaftDriver
    relays: RelayStateMachine
    operations: AdminOperationRegistry
    passwords: PasswordDigestStore
    runner: ThreadRunner

    def __post_init__(self) -> None:
        self._forgotten: frozenset[str] = frozenset()
        self._names = [channel.name for channel in self.config.channels]

    async def add_missing_channels(self) -> None:
        """On the leader, create each replication channel that is in the configuration file but has never been in the
        Raft log.

        On every node, also delete the password digests of removed channels.
        """
        removed = frozenset(self._removed_channel_names)
        if removed != self._forgotten:
            await self.runner(self.passwords.forget_by_name_prefix, [f"channels.{name}." for name in removed])
            self._forgotten = removed
        if not self.node.leadership.is_ready:
            return
        for name in self._names:
            if name not in {*self.relays.state.channels, *self._removed_channel_names}:
                await self.operations.channels.add(AddChannel(name=name))

    @property
    def _removed_channel_names(self) -> Iterable[str]:
        removed = self.relays.state.removed_channels
        return removed.names if removed is not None else ()

    def removed_channel_warnings(self) -> Iterator[str]:
        """Yield a warning for each replication channel that the configuration file still lists although an operator has
        removed it from the cluster.
        """
        for name in self._names:
            if name in self._removed_channel_names:
                yield (
                    f"channels.{name}: still listed in the configuration file, but the channel "
                    f"was removed from the cluster; kingbus channel add {name} adds it again"
                )


def find_source_config_problems(config: Config) -> Iterator[ConfigProblem]:
    """Yield a configuration problem for each `source` section whose settings are invalid, using the same checks that
    the leader applies before it stores a source.
    """
    sections = {f"channels.{at}.source": each.source for at, each in enumerate(config.channels)}
    for key, section in {"source": config.source, **sections}.items():
        source = to_stored_source_config(section, config.source_tls_options(section))
        if source is not None and source.addresses and (problem := describe_invalid_source_config(source)):
            yield ConfigProblem(key=key, message=problem)


def to_stored_source_config(source: SourceSection | None, tls: ConfiguredTls) -> SourceConfig | None:
    """Convert a `source` section of the configuration file to the protobuf message that the Raft log stores. The
    password is not included.
    """
    if source is None:
        return None
    configured = SourceConfig(
        started=True,
        addresses=[str(each) for each in source.addresses],
        user=source.user,
        semi_sync=source.semi_sync,
        server_id=source.server_id,
        server_uuid=source.server_uuid.lower(),
        start_from=source.start_from if source.mode != AUTO_MODE or "start_from" in source.model_fields_set else "",
        mode=source.mode,
        flavor="" if source.flavor == "auto" else source.flavor,
        compression="" if source.compression == "none" else source.compression,
        connect_timeout=encode_connect_timeout_for_raft(source.connect_timeout),
        follow=encode_follow_option(source.follow),
        login=encode_login(source.login),
        aws_region=source.aws_region,
    )
    paths = {"ca": str(tls.ca or ""), "cert": str(tls.cert or ""), "key": str(tls.key or "")}
    configured.tls.CopyFrom(TlsOptions(mode=tls.mode, **paths))
    return configured


class ReplicaPortInitializer:
    """Opens a channel's port for replicas from the configuration file's `server` settings, and warns if those settings
    later differ from the settings in the Raft log.
    """

    def __init__(self, settings: ChannelSettings, listener: ReplicaPortController) -> None:
        self._settings = settings
        self._listener = listener
        self._is_done = False

    async def open_initial_listener(self) -> None:
        """Open the port for replicas at the configured address, if the Raft log has no listener settings for this node
        yet.

        `listener.store_startup_config` later writes the settings to the log. Raises a KingbusError if binding the port
        fails, and may then be called again.
        """
        settings, stored = self._settings, self._listener.stored
        password = settings.replica_login_password
        lacks_password = bool(settings.listener_user) and password is None
        address = self._wanted_address()
        if self._is_done or address is None or lacks_password:
            return
        if stored is None or (settings.overrides_stored_settings and self._lacks_user()):
            await self._listener.open_port_at_startup(
                address, settings.listener_user, password.reveal() if password is not None else ""
            )
        elif settings.overrides_stored_settings and stored.address != str(address):
            await self._listener.open_port_at_new_address(address)
        self._is_done = True

    def _wanted_address(self) -> Address | None:
        """Return the configured address, or the stored one for a standalone node without `--listen`."""
        settings, stored = self._settings, self._listener.stored
        if settings.overrides_stored_settings and not settings.names_listen_address and stored and stored.address:
            return Address.parse(stored.address)
        return settings.listen_address

    def _lacks_user(self) -> bool:
        """Tell whether the configuration names a user that the listener does not have."""
        user = self._settings.listener_user
        return bool(user) and self._listener.find_listener_user(user) is None

    def describe_mismatch(self) -> str:
        """Return a warning if the configured address or user of the port for replicas differs from the settings in the
        Raft log. Otherwise return an empty string.
        """
        settings, stored = self._settings, self._listener.stored
        if settings.listen_address is None or stored is None or not stored.started:
            return ""
        is_there = Address.parse(stored.address) == self._wanted_address()
        if is_there and not self._lacks_user():
            return ""
        keys = [key for key, differs in (("addr", not is_there), ("user", self._lacks_user())) if differs]
        words = ["--addr", str(self._wanted_address())]
        if settings.listener_user:
            words += ["--user", settings.listener_user]
            if settings.server_password_origin not in {"", SERVER_PASSWORD_ENV_VARIABLE}:
                words += ["--password-file", settings.server_password_origin]
        channel = ["--channel", settings.channel] if settings.channel else []
        stop = " ".join(["kingbus server stop", *channel])
        return (
            f"{settings.config_key_prefix}server: the configured address or user of this node's listener differ from "
            f"the log (the cluster's replicated settings) in {', '.join(keys)}, and the log has precedence. Correct "
            f"the file, or store its values at this node: `{stop}`, "
            f"`kingbus server start {quote_shell_words([*channel, *words])}`"
        )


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
