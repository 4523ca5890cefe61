"""The leader's admin operations that configure, start, stop and replace the source of one replication channel."""

import uuid
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final, cast

import trio

from kingbus.admin.api import schema
from kingbus.admin.api.errors import BadRequestError, ConflictError, SourceRefusedError
from kingbus.admin.api.member_requests import Forward
from kingbus.admin.api.packed_gtids import parse_compressed_gtid_text
from kingbus.admin.channels import filtered_replicas, models
from kingbus.admin.channels.ahead_readers import AheadReaderOperations
from kingbus.admin.channels.command_reports import CommandReports
from kingbus.admin.channels.held_semi_sync import (
    find_unheard_founders,
    hold_semi_sync,
    release_semi_sync,
    was_founded_alone,
)
from kingbus.admin.channels.leader_status import LeaderSourceStatusReporter
from kingbus.admin.channels.newest_file import NewestFileReporter, exchange_newest_file
from kingbus.admin.channels.part import ChannelPart
from kingbus.admin.channels.place_switch import PlaceSwitch
from kingbus.admin.channels.reader_watch import ReaderWatch
from kingbus.admin.channels.source_change import apply_change_source_sql, merge_source_change
from kingbus.admin.channels.source_gaps import GtidGapResolver
from kingbus.admin.channels.source_report import UnreceivedGtidReporter
from kingbus.admin.channels.source_switch import SourceFailover, copy_with_addresses
from kingbus.admin.channels.stored_source import BACK_TO_PASSWORD_HINT, NO_PASSWORD_TEXT, StoredSourceSettings
from kingbus.admin.common.operation import (
    WRITE_ROUTE_ERROR_STATUSES,
    AppliedRaftState,
    ForwardedLeaderOperation,
    LeaderRoute,
    LostReplyRetryRule,
)
from kingbus.admin.health.member_warnings import warn_if_reserve_size_too_small
from kingbus.admin.health.source_effects import semi_sync_off_command
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.admin.users.capture import reject_relay_account_as_queries_as
from kingbus.admin.users.source_logins import SourceLoginWatch
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.logins import encode_login
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import Command, SourceConfig, TlsOptions, User
from kingbus.base.texts import add_channel_option_to_commands
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.mysql.servers.semi_sync import ENABLE_RELAY_ACKS_COMMAND
from kingbus.mysql.servers.server_info import AUTO_MODE, FILE_POSITION_MODE, GTID_MODE
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.replicas.dump.closed_files import NewestSourceFile
from kingbus.relay.replicas.proxy.source_access import SourceProxyConnector
from kingbus.relay.replicas.server.served_properties import ClusterServerIdentity
from kingbus.relay.source.monitor.group_role import encode_follow_option
from kingbus.relay.source.reach.monitor import SourceReachabilityMonitor
from kingbus.relay.source.reach.probe import SourceProbeResult
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.source.session_plan import (
    defer_change_to_gtids,
    describe_invalid_source_config,
    describe_source_flavor_mismatch,
    encode_connect_timeout_for_raft,
    explain_impossible_mode_change,
    get_requested_mode,
    keep_mode_of_log,
)
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.retention import OldestBinlogNeededByReplica

_log = get_logger("admin")

START_SOURCE_PATH: Final = "/binlog/syncer/start"
STOP_SOURCE_PATH: Final = "/binlog/syncer/stop"
CHANGE_SOURCE_PATH: Final = "/internal/source/change"
FORGET_SOURCE_PATH: Final = "/internal/source/forget"
_ADDRESS_FIELDS: Final = ("mysql_addr", "mysql_addrs")
_SOURCE_ROUTE_ERROR_STATUSES: Final = (*WRITE_ROUTE_ERROR_STATUSES, 502)

# The timeout for testing the login and settings of a new source server. The manual documents this value, which is short
# because an operator is waiting for the reply.
SOURCE_LOGIN_TEST_SECONDS_MAX = 10.0
_SET_SOURCE_HINT = "kingbus source set --addr HOST:PORT --user USER"
_START_FROM_KEYWORDS = frozenset({"earliest", "now"})


def _has_failed_over(applied: AppliedRaftState, body: Any) -> bool:
    source = applied.channel.source_config
    return source is not None and source.started and list(source.addresses[:1]) == [body["to"]]


def _has_accepted_gap(applied: AppliedRaftState, body: Any) -> bool:
    if body.get("place"):
        place = applied.channel.place
        return place.is_gap and body["place"] == f"{place.ranges[-1].file_name}:{place.ranges[-1].start}"
    return applied.channel.executed.contains(GtidSet.parse(body["gtid_set"]))


def _lost_failover_reply_hint(body: Any) -> str:
    """Return the hint to show when the reply to a failover request was lost.

    A request without an address must not be repeated blindly: if the first attempt succeeded, a second would switch to
    yet another server. The hint therefore says to check the status.
    """
    names_source = bool(body and body.get("to"))
    return (
        ""
        if names_source
        else "before repeating the failover, check which server is the source now: kingbus source status"
    )


class SourceOperations:
    """The Raft leader's admin operations that start, stop and reconfigure replication from one channel's
    source server.
    """

    TAG = "source"

    def __init__(
        self,
        *,
        node: RaftDriver,
        relays: RelayStateMachine,
        channel: int,
        name: str,
        receiver: BinlogReceiver,
        identity: ClusterServerIdentity,
        keys: ClusterKeyDistributor,
        ask_member: Callable[[int, str, float], Awaitable[SourceProbeResult]],
        access: SourceProxyConnector,
        forward: Forward,
        known_readers: Callable[[], Iterable[OldestBinlogNeededByReplica]],
        begins_trial: bool = False,
        parts: Sequence[Callable[[SourceOperations], ChannelPart]],
    ) -> None:
        """Assemble the admin operations for the source server of one replication channel.

        `begins_trial` means that this node was restored from the archive as a test, while the original cluster may
        still replicate from the source. `ask_member` makes another node try to log in to the source. `parts` build
        the features' parts of the channel.
        """
        self._begins_trial = begins_trial
        self.name = name
        self.identity = identity
        self._channel = channel
        self._node = node
        self._relays = relays
        self.relay = log = relays.channels[channel]
        self.receiver = receiver
        self.stored = StoredSourceSettings(node=node, relays=relays, channel=channel, receiver=receiver, keys=keys)
        self.failover = SourceFailover(relay=log, receiver=receiver, propose=self.stored.propose)
        self._gaps = GtidGapResolver(relay=log, receiver=receiver, propose=self.stored.propose)
        self._places = PlaceSwitch(relay=log, receiver=receiver, failover=self.failover, propose=self.stored.propose)
        self.reach = SourceReachabilityMonitor(node=node, relay=log, receiver=receiver, ask_member=ask_member)
        self.ahead = AheadReaderOperations(
            relay=log, records=receiver.records, is_leader=lambda: node.leader_id == node.member_id
        )
        self.command_reports = CommandReports(log)
        self.parts: list[ChannelPart] = []
        self.readers = ReaderWatch(
            log,
            channel_name=self.stored.channel_name,
            users=self._list_users,
            readers=known_readers,
            guard_filters=self._get_guard_filters,
        )
        self.logins = SourceLoginWatch(
            log,
            access,
            channel_name=self.stored.channel_name,
            users=self._list_users,
            forward=forward,
            is_leader=lambda: node.leader_id == node.member_id,
            is_pulling=lambda: receiver.status().status == "running",
        )
        self.status = LeaderSourceStatusReporter(
            readers=self.readers,
            logins=self.logins,
            relay=log,
            receiver=receiver,
            identity=identity,
            reach=self.reach,
            parts=self.parts,
            channel_name=self.stored.channel_name,
            cluster=lambda: node.cluster,
            unheard_founders=self.list_unheard_founders,
        )
        self.newest_file = NewestSourceFile(partial(exchange_newest_file, forward, name))
        files = NewestFileReporter(state=lambda: log.state, receiver=receiver, newest=self.newest_file)
        unreceived = UnreceivedGtidReporter(
            state=lambda: log.state, receiver=receiver, password_of=self.stored.find_password_for_user
        )
        self.parts += [build(self) for build in parts]
        own = (self, self.command_reports, self.ahead, files, self.stored, self.status, self.logins, unreceived)
        self.subjects = {type(each): each for each in (*own, *(e for part in self.parts for e in part.subjects))}
        """The objects whose decorated methods are the operations on this channel, by class."""

    def get_subject[T](self, kind: type[T]) -> T:
        return cast("T", self.subjects[kind])

    def _get_guard_filters(self, address: str) -> Mapping[str, str] | None:
        found = (part.find_binlog_filters(address) for part in self.parts)
        return next((each for each in found if each is not None), None)

    def _list_users(self) -> Collection[User]:
        return self._relays.state.users.values()

    @LeaderRoute(
        "PUT",
        START_SOURCE_PATH,
        role=AdminApiRole.OPERATE,
        summary="Pull from a source",
        audit_words="start/started pulling from the source",
        description="The leader tests the login to the source server within 10 s, and then "
        "starts replicating from it. An empty body uses the saved source settings.",
        body_is_optional=True,
        error_statuses=_SOURCE_ROUTE_ERROR_STATUSES,
        dials=_ADDRESS_FIELDS,
    )
    async def start(self, request: models.StartSource) -> str:
        """Test the login to the source server and its settings, save the connection settings, and start replicating. An
        empty request uses the saved settings.
        """
        async with self.stored.lock:
            stored = self.relay.state.source_config
            if not request.model_fields_set and stored is not None and stored.addresses:
                config = defer_change_to_gtids(self.relay.state, copy_protobuf_message(stored))
                password = self.stored.password()
            else:
                config, password = self._build_config_from_request(request)
            config.started = True
            if self._is_running_with_config(config, password):
                await self.receiver.inquiry.refresh_hourly_limits(config)
                await self.stored.verify_and_store_password(password)
                return ""
            await self.test_source_login_and_settings(config, password)
            await self._refuse_to_abandon_commits(config, password)
            await self.propose_source_config(config, password)
        return ""

    @LeaderRoute(
        "PUT",
        "/binlog/syncer/config",
        role=AdminApiRole.OPERATE,
        summary="Store a source without starting",
        audit_words="store/stored the settings for the source",
        error_statuses=_SOURCE_ROUTE_ERROR_STATUSES,
        dials=_ADDRESS_FIELDS,
    )
    async def store(self, request: models.StartSource) -> str:
        """Save the connection settings of a source server without starting replication. Return a warning if a node's
        disk quota (`reserve-data-size`) is too small for the source's binlog files.
        """
        return await self._store_source_settings_if_stopped(lambda _stored: request, sets_semi_sync=True)

    @LeaderRoute(
        "PATCH",
        "/binlog/syncer/config",
        name="change",
        role=AdminApiRole.OPERATE,
        summary="Change the saved source settings without starting replication",
        audit_words="change/changed the settings for the source",
        description="Omitted settings keep their values. While replication from the source "
        "is running, only `semi_sync` can be changed.",
        error_statuses=_SOURCE_ROUTE_ERROR_STATUSES,
        dials=_ADDRESS_FIELDS,
    )
    async def change_stored(self, request: models.ChangeStoredSource) -> str:
        """Update the saved settings for connecting to the source server. Omitted fields keep their values. While
        replication runs, only `semi_sync` can be changed.
        """
        async with self.stored.lock:
            stored = self.relay.state.source_config
            given = request.model_fields_set - {"channel", "mysql_password"}
            is_switch = stored is not None and stored.started and given == {"semi_sync"}
            if is_switch and request.mysql_password in {None, self.stored.password()}:
                await self._switch_semi_sync(is_on=bool(request.semi_sync))
                return ""
        return await self._store_source_settings_if_stopped(
            lambda stored: merge_source_change(stored, request), sets_semi_sync="semi_sync" in given
        )

    async def _switch_semi_sync(self, *, is_on: bool) -> None:
        """Switch the relay's semi-sync acknowledgements on or off in the stored configuration. The relay then
        reconnects to the source with the new setting.
        """
        config = self.stored.config()
        if not is_on:
            self.refuse_to_block_commits()
        config.semi_sync, config.semi_sync_awaits_founders = is_on, False
        if problem := describe_invalid_source_config(config):
            raise BadRequestError(problem)
        if (config := self.apply_trial_restore_limits(config)) != self.relay.state.source_config:
            await self.stored.propose(Command(source_config=config))

    def refuse_to_block_commits(self) -> None:
        """Raise ConflictError if the relay must not switch semi-sync off."""
        if self.receiver.status().commits_are_safe:
            raise ConflictError(
                "the source's commits wait for the relay's semi-sync acknowledgements, and would "
                "block if the relay stopped sending them",
                hint=semi_sync_off_command(self.receiver.status().address),
            )

    async def _refuse_to_abandon_commits(self, config: SourceConfig, password: str) -> None:
        """Keep new settings from replacing a lost source at which semi-sync is known to have failed."""
        stored, choice = self.relay.state.source_config, self.relay.state.choice
        if stored is not None and stored.semi_sync and choice is not None and choice.unsafe:
            request = models.Failover.model_construct(to=self.receiver.records.choice(config).address)
            before = copy_with_addresses(config, list(stored.addresses))
            before.semi_sync = True
            await self.failover.refuse_to_abandon_commits(before, password, request, choice.unsafe)

    async def _store_source_settings_if_stopped(
        self, requested: Callable[[SourceConfig | None], models.StartSource], *, sets_semi_sync: bool
    ) -> str:
        async with self.stored.lock:
            stored = self.relay.state.source_config
            if stored is not None and stored.started:
                raise ConflictError(
                    "the source settings cannot be changed while the receiver is started",
                    hint="replication is running; stop it first: kingbus source stop",
                )
            config, password = self._build_changed_config(requested, sets_semi_sync=sets_semi_sync)
            await self._refuse_to_abandon_commits(config, password)
            await self.propose_source_config(config, password)
        size = await self.receiver.candidates.query_max_binlog_size(config, password)
        return warn_if_reserve_size_too_small(self._node.cluster, self._relays.state.members, size or 0)

    @LeaderRoute(
        "PUT",
        STOP_SOURCE_PATH,
        role=AdminApiRole.OPERATE,
        summary="Stop pulling",
        audit_words="stop/stopped pulling from the source",
        body_is_optional=True,
    )
    async def stop(self, request: schema.OfChannel) -> str:
        # The request contains only the replication channel's name, which the router has already used to select this
        # object.
        del request
        async with self.stored.lock:
            stored = self.relay.state.source_config
            if stored is not None and stored.started:
                config = copy_protobuf_message(stored)
                config.started = False
                await self.stored.propose(Command(source_config=config))
                _log.info("receiver stopped")
        return ""

    @ForwardedLeaderOperation("PUT", CHANGE_SOURCE_PATH)
    async def change(self, request: models.ChangeSource) -> str:
        """Apply a CHANGE REPLICATION SOURCE TO statement to the saved source settings; omitted settings keep their
        values. Raises ConflictError while replication is running.
        """
        async with self.stored.lock:
            stored = self.relay.state.source_config
            if stored is not None and stored.started:
                raise ConflictError("the source settings cannot be changed while the receiver is started")
            config, password = self._build_changed_config(
                lambda before: apply_change_source_sql(before, request), sets_semi_sync=False
            )
            await self._refuse_to_abandon_commits(config, password)
            await self.propose_source_config(config, password)
        return ""

    @ForwardedLeaderOperation("PUT", FORGET_SOURCE_PATH)
    async def forget(self) -> str:
        """Remove the saved source settings, as RESET REPLICA ALL does.

        An empty record remains in the Raft log, so that the source from the configuration file is not saved again at
        the next start.
        """
        async with self.stored.lock:
            stored = self.relay.state.source_config
            if stored is not None and stored.started:
                raise ConflictError("the source settings cannot be removed while the receiver is started")
            if stored is not None and stored.addresses:
                kept = SourceConfig(server_id=stored.server_id, server_uuid=stored.server_uuid)
                await self.stored.propose(Command(source_config=self.apply_trial_restore_limits(kept)))
                _log.info("source forgotten")
        return ""

    @LeaderRoute(
        "PUT",
        "/binlog/syncer/failover",
        role=AdminApiRole.OPERATE,
        summary="Pull from another source server (fail over)",
        audit_words="switch/switched the relay to another source",
        is_promotion_step=True,
        description="Reads the remaining transactions from the old source if it answers, pauses replication, and waits "
        "a few seconds for the new source to catch up. If their transactions match, the relay replicates from the new "
        "source. Otherwise nothing changes. A relay without GTIDs looks for its place in that server's binary log; "
        "while that takes longer, the reply is 502 with the code `searching`, and the request can be repeated.",
        body_is_optional=True,
        reply_data_type=models.FailoverData,
        error_statuses=_SOURCE_ROUTE_ERROR_STATUSES,
        dials=("to",),
        lost_reply_hint=_lost_failover_reply_hint,
        retry_rule=LostReplyRetryRule(
            already_done_http_status=409,
            is_done=_has_failed_over,
            build_success_reply=lambda _applied, body: models.FailoverData(
                mysql_addr=body["to"], notes=[]
            ).model_dump(),
        ),
    )
    async def fail_over(self, request: models.Failover) -> dict[str, Any]:
        async with self.stored.lock:
            for part in self.parts:
                part.check_switch(request)
            address, notes = await self.switch_source(self.stored.config(), self.stored.password(), request)
        return models.FailoverData(mysql_addr=address, notes=notes).model_dump()

    async def switch_source(
        self, config: SourceConfig, password: str, request: models.Failover
    ) -> tuple[str, list[str]]:
        """Fail over with these settings, and return the address and notes. The caller holds the lock."""
        if (notes := await self.failover.lift_reader_stops(request)) and self.receiver.status().status == "running":
            return request.to or "", notes
        if not (request.accept_loss or request.promotion):
            # A promotion has decided on that before it changed a server.
            await self.failover.refuse_to_abandon_commits(
                config, password, request, self.status.doubt_promised_commits()
            )
        if config.mode == FILE_POSITION_MODE:
            return await self._places.fail_over(config, password, request)
        if request.at:
            raise BadRequestError("this relay finds its place by GTIDs, so it takes no --at")
        return await self.failover.fail_over(config, password, request, loss=self.status.commit_loss_reason())

    @LeaderRoute(
        "PUT",
        "/binlog/syncer/accept-gap",
        role=AdminApiRole.OPERATE,
        summary="Resume replication without transactions that the source has purged",
        audit_words="accept/accepted a gap of purged transactions",
        description="`gtid_set` must be exactly the transactions that the source has purged and the relay lacks, "
        "or errant transactions for which a new source is refused. "
        "Replicas that lack these transactions get an error instead of silently skipping them. A relay without GTIDs "
        "takes `place` instead, and replies with where it goes on, or as a failover does while it is searching.",
        error_statuses=_SOURCE_ROUTE_ERROR_STATUSES,
        dials=(),
        retry_rule=LostReplyRetryRule(
            already_done_http_status=409,
            is_done=_has_accepted_gap,
        ),
    )
    async def accept_gap(self, request: models.AcceptGap) -> str:
        if bool(request.gtid_set) == bool(request.place):
            raise BadRequestError("name either gtid_set or place")
        gtids = _parse_request_gtid_set(request.gtid_set) if request.gtid_set else GtidSet()
        async with self.stored.lock:
            if (self.stored.config().mode == FILE_POSITION_MODE) != bool(request.place):
                how = "has GTIDs, so a gap is a GTID set" if request.place else "has no GTIDs, so it needs a place"
                raise ConflictError(f"this relay {how}", hint="kingbus source status names it")
            if request.place:
                return await self._places.accept_gap(self.stored.config(), self.stored.password(), request.place)
            now = self.receiver.status()
            running = now.address if now.status == "running" else ""
            await self._gaps.accept_gtid_gap(self.stored.config(), self.stored.password(), gtids, running=running)
        return ""

    @LeaderRoute(
        "PUT",
        "/binlog/syncer/give-up",
        role=AdminApiRole.OPERATE,
        summary="Accept a new source that lacks transactions which the relay has",
        audit_words="give/gave up transactions that the new source lacks",
        description="`gtid_set` must be exactly the transactions that the relay has and the new source lacks. Replicas "
        "that have applied these transactions keep them; other replicas never receive them.",
        error_statuses=_SOURCE_ROUTE_ERROR_STATUSES,
        dials=(),
    )
    async def give_up(self, request: models.GiveUp) -> str:
        gtids = _parse_request_gtid_set(request.gtid_set)
        async with self.stored.lock:
            await self._gaps.give_up_transactions(self.stored.config(), self.stored.password(), gtids)
        return ""

    @LeaderRoute(
        "PUT",
        "/binlog/syncer/left-out",
        role=AdminApiRole.OPERATE,
        summary="Record the transactions that a point-in-time recovery skipped on a server",
        audit_words="record/recorded which transactions a recovery left out",
        description="If the restored server later becomes the source, the relay continues "
        "without the skipped transactions.",
    )
    async def note_left_out(self, request: models.LeftOut) -> str:
        gtids = _parse_request_gtid_set(request.gtid_set) if request.gtid_set else GtidSet()
        async with self.stored.lock:
            if request.only:
                await filtered_replicas.add_filtered_replica(
                    self.receiver.records,
                    self.relay.state.source_config or SourceConfig(),
                    request.server_uuid.lower(),
                    "recovery",
                    request.only,
                    _parse_request_gtid_set(request.since).encode() if request.since else b"",
                )
                if not gtids:
                    return ""
            await self._gaps.record_skipped_transactions(self.stored.config(), request.server_uuid, gtids)
        return ""

    @ForwardedLeaderOperation("PUT", filtered_replicas.FILTERED_REPLICA_PATH)
    async def note_filtered(self, request: filtered_replicas.FilteredReplica) -> str:
        """Record that a replica receives only some tables and so must not become the source. This happens before the
        replica is sent its first filtered event.
        """
        async with self.stored.lock:
            config = self.relay.state.source_config or SourceConfig()
            await filtered_replicas.add_filtered_replica(
                self.receiver.records, config, request.server_uuid, request.user
            )
        return ""

    async def store_initial_source(self, config: SourceConfig, password: str) -> None:
        """At a cluster's first start, write the source settings from the configuration file to the Raft log. Do nothing
        if a source was ever saved before.

        The source is not contacted, because an unreachable source must not keep a node from starting. Replication
        retries later.
        """
        async with self.stored.lock:
            if not self.has_never_stored_source:
                return
            if config.semi_sync and len(self._node.cluster) == 1 and was_founded_alone(self._node.cluster):
                config = hold_semi_sync(config)
                command = add_channel_option_to_commands(ENABLE_RELAY_ACKS_COMMAND, self.stored.channel_name())
                _log.warning(
                    "no commit is acknowledged, because this node has founded its cluster alone",
                    hint=f"If the cluster is new, run `{command}`. Otherwise start the node with its data volume.",
                )
            elif config.semi_sync and (unheard := self.list_unheard_founders()):
                config = hold_semi_sync(config)
                _log.warning("no commit is acknowledged until every founder has been heard", awaited=",".join(unheard))
            await self.propose_source_config(config, password)
        for part in self.parts:
            await part.note_configured_addresses(config.addresses)

    async def release_held_semi_sync(self) -> None:
        """Switch on the semi-sync that `store_initial_source` held back, once every founder has been heard."""
        if self._may_release_semi_sync():
            async with self.stored.lock:
                if self._may_release_semi_sync():
                    await self.stored.propose(Command(source_config=release_semi_sync(self.stored.config())))
                    _log.info("semi-sync no longer waits for a founder")

    def _may_release_semi_sync(self) -> bool:
        stored = self.relay.state.source_config
        if stored is None or not stored.semi_sync_awaits_founders:
            return False
        # An older leader keeps the flag when an operator switches semi-sync on.
        return stored.semi_sync or not (was_founded_alone(self._node.cluster) or self.list_unheard_founders())

    def list_unheard_founders(self) -> list[str]:
        return find_unheard_founders(self._node.cluster, {self._node.status().member_id, *self._relays.state.members})

    @property
    def has_never_stored_source(self) -> bool:
        """Whether no source server has ever been configured for this replication channel. A test restore from the
        binlog archive saves placeholder settings without an address, which do not count.
        """
        stored = self.relay.state.source_config
        return stored is None or bool(stored.trial and not stored.addresses)

    @property
    def is_trial_restore(self) -> bool:
        """Whether this cluster was restored from the binlog archive only as a test. The original cluster may then still
        replicate from the source, and this cluster must not displace it.
        """
        default = self._relays.state.source_config
        return self._begins_trial if default is None else bool(default.trial)

    async def record_trial_restore(self) -> None:
        """Record in the Raft log that this cluster was restored from the archive only as a test, so that nodes which
        join later also avoid interfering with the original cluster.
        """
        if self._begins_trial and not self._channel and self._relays.state.source_config is None:
            async with self.stored.lock:
                if self.has_never_stored_source:
                    await self.stored.propose(Command(source_config=self.apply_trial_restore_limits(SourceConfig())))

    def apply_trial_restore_limits(self, config: SourceConfig) -> SourceConfig:
        """Return a copy of the source settings for saving. If this cluster is only a test restore from the binlog
        archive, mark the copy as such and turn semi-sync off, so that the test cluster never acknowledges commits in
        place of the original cluster.
        """
        config, stored = copy_protobuf_message(config), self.relay.state.source_config
        if self.is_trial_restore:
            config.trial = (stored.trial if stored is not None else "") or str(uuid.uuid4())
            config.semi_sync = config.semi_sync_awaits_founders = False
        return config

    def find_command_line_changes(self, named: SourceConfig) -> dict[str, Any]:
        """Return the fields of `ChangeStoredSource` for which a command line differs from the saved settings.

        `named` has only what the command line names. Its address is no change if it is one of the saved ones, or the
        source from before a failover, so that a restart does not undo the failover.
        """
        stored = self.relay.state.source_config or SourceConfig()
        retired = [each.address for each in self.receiver.records.choice(stored).retired] if stored.addresses else []
        compared = (
            ("mysql_user", named.user, stored.user),
            ("mode", named.mode, get_requested_mode(stored) or self._existing_replication_mode()),
            ("flavor", named.flavor, stored.flavor or self.relay.state.flavor),
        )
        changes: dict[str, Any] = {field: wanted for field, wanted, saved in compared if wanted not in {"", saved}}
        if not set(named.addresses) <= {*stored.addresses, *retired}:
            changes["mysql_addrs"] = list(named.addresses)
        return changes

    async def apply_command_line(self, named: SourceConfig, password: str) -> None:
        """Change the saved settings that a node's command line names, as `kingbus source set` does.

        The saved password is kept if the user is the same; see `daemon.configured.given_password`. A receiver that was
        stopped stays stopped. Raises BadRequestError or ConflictError if the change is refused.
        """
        async with self.stored.lock:
            if not (changes := self.find_command_line_changes(named)):
                return
            stored = self.relay.state.source_config or SourceConfig()
            change = models.ChangeStoredSource.model_construct(set(changes), **changes)
            config, _ = self._build_changed_config(
                lambda before: merge_source_change(before, change), sets_semi_sync=False
            )
            config.started = stored.started or not stored.addresses
            if "mysql_addrs" in changes:
                # The former URL's scheme says nothing about another server.
                config.flavor = named.flavor or self.relay.state.flavor
            kept = self.stored.find_password_for_user(config.user)
            await self.propose_source_config(config, password if kept is None else kept.reveal())

    def is_stored(self, config: SourceConfig, password: str | None) -> bool:
        """Return whether the source settings in the Raft log equal `config`, ignoring whether replication is started.

        If `password` is None, the passwords are not compared.
        """
        stored = self.relay.state.source_config
        if stored is None:
            return False
        other = release_semi_sync(stored)
        mine = release_semi_sync(self.apply_trial_restore_limits(defer_change_to_gtids(self.relay.state, config)))
        other.flavor = other.flavor or self.relay.state.flavor
        mine.flavor = mine.flavor or other.flavor
        for each in (other, mine):
            each.ClearField("password")
            # Ignore the channel number when comparing the two source configurations, because both belong to this
            # replication channel.
            each.ClearField("channel")
            each.started = False
            each.tls.mode = each.tls.mode or "preferred"
        return bool(other == mine) and (password is None or self.stored.password() == password)

    def _is_running_with_config(self, config: SourceConfig, password: str) -> bool:
        stored = self.relay.state.source_config
        if stored is None or not stored.started or not self.is_stored(config, password):
            return False
        if config.semi_sync_awaits_founders != stored.semi_sync_awaits_founders:
            return False
        # If replication has stopped with an error, return false, so that a repeated start request triggers a new
        # attempt.
        return self.receiver.status().status in {"running", "connecting"}

    def _build_changed_config(
        self, requested: Callable[[SourceConfig | None], models.StartSource], *, sets_semi_sync: bool
    ) -> tuple[SourceConfig, str]:
        """Return the changed settings and their password. Semi-sync stays held unless the operator sets it."""
        stored = self.relay.state.source_config
        if stored is None or sets_semi_sync or not stored.semi_sync_awaits_founders:
            return self._build_config_from_request(requested(stored))
        config, password = self._build_config_from_request(requested(release_semi_sync(stored)))
        return hold_semi_sync(config), password

    def _build_config_from_request(self, request: models.StartSource) -> tuple[SourceConfig, str]:
        if not request.model_fields_set:
            raise BadRequestError(
                "replication cannot start, because no source is stored in the cluster's configuration",
                hint="configure a source server first: kingbus source set",
            )
        if not request.addresses:
            raise BadRequestError("mysql_addr is required", hint=_SET_SOURCE_HINT)
        stored = self.relay.state.source_config or SourceConfig()
        user = request.mysql_user or stored.user
        if not user:
            raise BadRequestError("mysql_user is required", hint=_SET_SOURCE_HINT)
        mode = request.mode or get_requested_mode(stored) or self._existing_replication_mode()
        start_from = request.start_from
        if not start_from and mode == (stored.mode or GTID_MODE):
            # Reuse the saved starting point only if the replication mode is unchanged, because it is a GTID set in GTID
            # mode but a binlog file name in position mode.
            start_from = stored.start_from
        config = SourceConfig(
            addresses=request.addresses,
            user=user,
            semi_sync=request.semi_sync,
            server_id=request.syncer_id,
            server_uuid=request.syncer_uuid.lower(),
            start_from=validate_start_from(start_from, mode),
            mode=mode,
            flavor=request.flavor or self.relay.state.flavor or stored.flavor,
            compression="" if request.compression == "none" else request.compression,
            connect_timeout=(
                stored.connect_timeout
                if request.connect_timeout is None
                else encode_connect_timeout_for_raft(request.connect_timeout)
            ),
            follow=stored.follow if request.follow is None else encode_follow_option(request.follow),
            login=stored.login if request.login is None else encode_login(request.login),
            aws_region=stored.aws_region if request.aws_region is None else request.aws_region,
            hosting=request.hosting or (stored.hosting if set(stored.addresses) & set(request.addresses) else ""),
        )
        if request.tls is not None:
            config.tls.CopyFrom(TlsOptions(**request.tls.model_dump()))
        config = self.check_config(config)
        return config, self._choose_password(config, stored, request.mysql_password)

    def check_config(self, config: SourceConfig) -> SourceConfig:
        """Return the settings as they are to be stored, after the checks that need no server."""
        reject_relay_account_as_queries_as(self._relays.state.users.values(), self._channel, config.user)
        problem = describe_invalid_source_config(config) or describe_source_flavor_mismatch(
            self.relay.state.flavor, config
        )
        if problem:
            raise BadRequestError(problem)
        problem = explain_impossible_mode_change(self.relay.state, config)
        if problem:
            raise ConflictError(problem)
        return defer_change_to_gtids(self.relay.state, config)

    def _choose_password(self, config: SourceConfig, stored: SourceConfig, given: str | None) -> str:
        if config.login:
            if given:
                raise BadRequestError(NO_PASSWORD_TEXT, hint=BACK_TO_PASSWORD_HINT)
            return ""
        if given is None and stored.login:
            raise BadRequestError("a password is needed, because none is stored", hint=BACK_TO_PASSWORD_HINT)
        return self.stored.password() if given is None else given

    def _existing_replication_mode(self) -> str:
        """Return whether the stored binary log was received by GTID or by file and position, with GTID as the default.
        The mode persists even after the source settings are removed.
        """
        state = self.relay.state
        begun = "" if state.is_empty or state.source is None else state.source.mode
        return begun or GTID_MODE

    async def test_source_login_and_settings(self, config: SourceConfig, password: str) -> None:
        try:
            with trio.fail_after(SOURCE_LOGIN_TEST_SECONDS_MAX + 0.5):
                await self.receiver.candidates.find_usable_source_server(config, password)
        except trio.TooSlowError:
            raise SourceRefusedError(
                f"{config.addresses[0]} did not answer within {SOURCE_LOGIN_TEST_SECONDS_MAX:.0f} s"
            ) from None
        except KingbusError as error:
            raise SourceRefusedError(str(error), hint=error.hint) from error

    async def propose_source_config(self, config: SourceConfig, password: str) -> None:
        command = Command(source_config=self.apply_trial_restore_limits(keep_mode_of_log(self.relay.state, config)))
        await self.stored.encrypt_password_into_config(command.source_config, password)
        await self.stored.propose(command)
        _log.info("source stored", addresses=",".join(config.addresses), user=config.user, started=config.started)


def _parse_request_gtid_set(text: str) -> GtidSet:
    try:
        return parse_compressed_gtid_text(text)
    except MalformedGtidSetError as error:
        raise BadRequestError(f"gtid_set must be a GTID set: {error}") from None


def validate_start_from(start_from: str, mode: str) -> str:
    """Validate and normalise `start_from`, the point where replication from the source begins: `earliest`, `now` or a
    GTID set. Raises BadRequestError.

    When replicating by position, the value may also be a binlog file name, which is validated later.
    """
    word = start_from.strip().lower() or ("" if mode == AUTO_MODE else "earliest")
    if word in _START_FROM_KEYWORDS:
        return word
    if mode in {FILE_POSITION_MODE, AUTO_MODE}:
        return start_from.strip()
    try:
        return str(GtidSet.parse(start_from))
    except MalformedGtidSetError as error:
        raise BadRequestError(f"start_from must be earliest, now or a GTID set: {error}") from None
