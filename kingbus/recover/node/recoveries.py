"""Point-in-time recoveries, each of which lets a restored server replicate up to a chosen transaction or time and no
further.

A recovery is a user for whom the binary log ends at that point. Like all users of the cluster it is stored in the Raft
log, so it exists at every node, also after restarts and changes of leader. The node that receives the request finds the
point in its log and in the archive, and the leader stores the user. The password is shown once and never stored.

`expires` is a lease. The node that serves the recovery renews the lease, and the leader removes the user after the
lease has expired. See `recover/node/expiry.py`.
"""

import contextlib
import secrets
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import UTC
from functools import lru_cache
from typing import Annotated, Final, Self

import trio
from pydantic import AfterValidator, Field, StrictBool, StrictInt, model_validator

from kingbus.admin.api.errors import ConflictError, NotFoundError
from kingbus.admin.api.member_requests import Forward, unpacked
from kingbus.admin.api.schema import Body, OfChannel, Tables, time_text
from kingbus.admin.channels.channel import Channel
from kingbus.admin.channels.source_status import SourceStatus
from kingbus.admin.common.operation import (
    WRITE_ROUTE_ERROR_STATUSES,
    ForwardedLeaderOperation,
    LeaderRoute,
    LostReplyRetryRule,
    Route,
)
from kingbus.admin.common.proposals import catch_up, propose
from kingbus.admin.status.models import LogEndData, RecoveryData
from kingbus.admin.users.capture import enforce_table_patterns_size_limit
from kingbus.archive.node.routes import get_archiver
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.logins import USER_CHARACTERS_MAX
from kingbus.base.inputs.times import parse_time as parse_moment
from kingbus.base.inputs.units import parse_time
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import Command, User, UserChanges
from kingbus.base.security.reloaded_files import CertificateState
from kingbus.cluster.node.clocks import read_voters_time
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.recover.node.plan import PlanRecovery, RecoveryPlanData, build_recovery_plan
from kingbus.recover.plan.left_out import decode_gtids_from_request, format_gtids_as_list
from kingbus.recover.plan.roll_forward import SKIPPED_GTIDS_LISTED_MAX
from kingbus.recover.search.question import transactions
from kingbus.recover.search.stop_position import RecoveryEndAtTime, find_end_at_time, find_recovery_stop_position
from kingbus.recover.search.whole_log import open_log_with_archive
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.accounts.users import build_user_record
from kingbus.relay.log.log_end import get_last_commit_timestamp
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.log.served_rows import decode_cached_gtid_set
from kingbus.relay.replicas.nodes.source_nodes import iter_listener_addresses
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.retention import iter_recovery_users

UNUSED_RECOVERY_EXPIRY_SECONDS: Final = 7 * 86400
"""How long a new point-in-time recovery waits for the restored server's first connection before it expires. Restoring a
backup may take days.
"""
RECOVERIES_MAX: Final = 32
"""The maximum number of concurrent point-in-time recoveries. Each adds its target GTID set to every Raft snapshot."""
IDLE_SOURCE_WAIT_SECONDS_MAX: Final = 15.0
"""For a point-in-time recovery to a very recent time: how long to wait for a heartbeat (sent every 5 s) which proves
that the source has no further events before that time.
"""
QUIET_SECONDS_BETWEEN: Final = 0.5
RECOVERIES_PATH: Final = "/recoveries"
STORE_RECOVERY_PATH: Final = "/internal/recoveries"

_log = get_logger("admin")


def _validate_single_gtid(value: str) -> str:
    try:
        transactions(value)
    except KingbusError as error:
        raise ValueError(str(error)) from None
    return value


def _validate_gtid_set(value: str) -> str:
    try:
        decode_gtids_from_request([value])
    except KingbusError as error:
        raise ValueError(str(error)) from None
    return value


class BeginRecovery(OfChannel):
    """A request to begin a point-in-time recovery, in which a server restored from a backup replicates only up to a
    chosen point.

    That point is right `before` or `after` the transaction with this GTID, or the time `until` (UTC by default).
    """

    before: Annotated[str | None, AfterValidator(_validate_single_gtid)] = None
    after: Annotated[str | None, AfterValidator(_validate_single_gtid)] = None
    until: str | None = None
    without: list[Annotated[str, AfterValidator(_validate_gtid_set)]] = Field(
        default_factory=list, max_length=SKIPPED_GTIDS_LISTED_MAX
    )
    """The GTID sets of the transactions that this point-in-time recovery skips, such as an accidental DELETE."""
    empties: StrictBool = False
    """For MariaDB: whether the relay replaces the transactions listed in `without` by empty transactions, so that the
    restored server skips their changes.
    """
    only: Tables | None = None
    """The only tables whose changes the restored server receives, or null for all tables."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if sum(each is not None for each in (self.before, self.after, self.until)) != 1:
            raise ValueError("the recovery needs exactly one target: give one of before, after and until")
        if self.until is not None:
            _ = self.until_seconds
        return self

    @property
    def until_seconds(self) -> float:
        """The time `until` as Unix time. Raises ValueError if the text is not a time."""
        try:
            return parse_moment(self.until or "", zone=UTC).timestamp()
        except KingbusError as error:
            raise ValueError(f"until: {error}") from None


class NameRecovery(Body):
    """A request that identifies a running point-in-time recovery by its name."""

    name: Annotated[str, Field(min_length=1, max_length=USER_CHARACTERS_MAX)]


class RenewRecovery(NameRecovery):
    """An internal request between nodes to postpone the expiry of a running point-in-time recovery to the Unix time
    `expires`.
    """

    expires: Annotated[StrictInt, Field(gt=0)]


class NewRecoveryData(RecoveryData):
    """A newly created point-in-time recovery, with the password that the restored server uses to replicate. No later
    reply shows the password again.

    The fields `certain` and `received_until` are explained in the module `recovery.ends`.
    """

    password: str
    certain: bool
    received_until: str | None


class RecoveryUserStore:
    """The leader's operations that create, extend and remove the temporary users of point-in-time recoveries in the
    Raft log.
    """

    TAG = "recovery"

    def __init__(self, *, node: RaftDriver, relays: RelayStateMachine) -> None:
        self._node = node
        self._relays = relays
        # Change only one point-in-time recovery at a time, so that concurrent requests cannot exceed the limit on
        # recoveries or revive a removed one.
        self._lock = trio.Lock()

    def _require_recovery_user(self, name: str) -> User:
        user = self._relays.state.users.get(name)
        if user is None or not user.HasField("end"):
            raise NotFoundError(
                f"no such recovery: {name}", hint="to see the existing point-in-time recoveries: kingbus recover list"
            )
        return user

    @ForwardedLeaderOperation("POST", STORE_RECOVERY_PATH)
    async def store(self, body: object) -> str:
        """On the Raft leader, save the temporary replication user of a new point-in-time recovery in the Raft log.
        Resending the same user changes nothing.
        """
        user = unpacked(body, User())
        assert user.HasField("end")
        async with self._lock:
            users = self._relays.state.users
            stored = users.get(user.name)
            if stored is not None and stored.sha2_verifier != user.sha2_verifier:
                raise ConflictError(f"user {user.name} exists already")
            if stored is None and len(list(iter_recovery_users(users))) >= RECOVERIES_MAX:
                raise ConflictError(
                    f"cannot begin another point-in-time recovery: there may be {RECOVERIES_MAX} recoveries at most",
                    hint="see kingbus recover list, and kingbus recover remove",
                )
            if stored != user:
                enforce_table_patterns_size_limit([*users.values(), user])
                await self._propose_user_changes(UserChanges(users=[user]))
        return ""

    @ForwardedLeaderOperation("PUT", STORE_RECOVERY_PATH)
    async def renew(self, request: RenewRecovery) -> str:
        """Set the time at which a point-in-time recovery expires. Does nothing if the recovery was removed
        meanwhile.
        """
        async with self._lock:
            stored = self._relays.state.users.get(request.name)
            if stored is not None and stored.HasField("end") and stored.expires != request.expires:
                user = copy_protobuf_message(stored)
                user.expires = request.expires
                await self._propose_user_changes(UserChanges(users=[user]))
        return ""

    @LeaderRoute(
        "DELETE",
        RECOVERIES_PATH,
        role=AdminApiRole.OPERATE,
        summary="Remove a recovery",
        audit_words="remove/removed a recovery",
        description="The temporary user of the point-in-time recovery is dropped, and its connections are closed.",
        retry_rule=LostReplyRetryRule(already_done_http_status=404),
    )
    async def remove(self, request: NameRecovery) -> str:
        async with self._lock:
            self._require_recovery_user(request.name)
            await self._propose_user_changes(UserChanges(dropped=[request.name]))
            _log.info("recovery removed", name=request.name)
        return ""

    async def _propose_user_changes(self, changes: UserChanges) -> None:
        await propose(self._node, self._relays.state, Command(user_changes=changes))


@dataclass(eq=False, repr=False, kw_only=True)
class RecoveryOperations:
    """Plans and begins point-in-time recoveries. These operations run on the node that received the request, which
    searches its own log and the archive for the target transaction or time.
    """

    TAG = "recovery"

    node: RaftDriver
    relays: RelayStateMachine
    channel: Callable[[str], Channel]
    forward: Forward
    sources: SourceStatus
    certificates: Callable[[], Iterable[CertificateState]]

    @Route(
        "POST",
        "/recovery/plan",
        name="plan",
        role=AdminApiRole.REPLICATION,
        summary="Plan a recovery from a backup to a chosen end",
        description="The plan is computed from this node's binlog files and the archive. Nothing is changed.",
        error_statuses=WRITE_ROUTE_ERROR_STATUSES,
        is_read_only_post=True,
        has_large_reply=True,
        cancel_on_disconnect=True,
    )
    async def plan_recovery(self, request: PlanRecovery) -> RecoveryPlanData:
        """Plan how to roll a backup forward to a chosen transaction or time, using this node's log and the archive.

        If there is a leader, the log includes everything committed until now.
        """
        received_until = None
        if request.until is not None:
            until = parse_time(request.until)
            received_until = await self._wait_for_received_up_to_time(request.channel, until)
        with contextlib.suppress(KingbusError):
            await catch_up(self.node)
        channel = self.channel(request.channel)
        return await build_recovery_plan(
            channel,
            request,
            addresses=addresses(channel.relay.state, self.node, self.relays.state),
            certificates=self.certificates(),
            received_until=received_until,
        )

    @Route("GET", RECOVERIES_PATH, name="recoveries", role=AdminApiRole.READ, summary="The recoveries")
    def all(self) -> list[RecoveryData]:
        """List all current point-in-time recoveries, sorted by name."""
        return [self._describe_recovery(user) for user in iter_recovery_users(self.relays.state.users)]

    @Route(
        "POST",
        RECOVERIES_PATH,
        role=AdminApiRole.OPERATE,
        summary="Let a restored server replicate up to a chosen transaction or time",
        audit_words="start/started the recovery of a restored server",
        description="Creates a replication user that sees the binary log as it was right "
        "before or after a transaction, or at a given time. The user receives only complete "
        "transactions, and never any later ones. The password is shown only once.",
        error_statuses=WRITE_ROUTE_ERROR_STATUSES,
    )
    async def begin(self, request: BeginRecovery) -> NewRecoveryData:
        """Begin a point-in-time recovery: find the requested transaction or time, and create a replication user for
        whom the binary log ends there.
        """
        found = await self._find_recovery_stop_position(request)
        if request.empties and self.channel(request.channel).relay.state.flavor != MARIADB:
            raise ConflictError(
                "the option `empties` (sending empty transactions in place of skipped ones) is only for MariaDB",
                hint="on MySQL, commit an empty transaction on the restored server for each GTID to skip",
            )
        end = found.end
        left_out = decode_gtids_from_request(request.without)
        # Name the replication user `recovery-without-...` if transactions are skipped. The restored server keeps that
        # name in its replication settings, so the skipping can still be recognized after the recovery has been removed.
        kind = "recovery-without" if left_out else "recovery"
        name, password = f"{kind}-{secrets.token_hex(4)}", secrets.token_urlsafe(18)
        user = await trio.to_thread.run_sync(build_user_record, name, password)
        user.channel = self.channel(request.channel).relay.state.channel
        user.end.CopyFrom(end.to_record())
        user.expires = int(read_voters_time(self.node)) + UNUSED_RECOVERY_EXPIRY_SECONDS
        user.left_out = left_out.encode() if left_out else b""
        user.empties = request.empties
        user.tables[:] = request.only or ()
        await self.forward("POST", STORE_RECOVERY_PATH, user)
        _log.info("recovery begun", name=name, file=end.file, position=end.position)
        return NewRecoveryData(
            **dict(self._describe_recovery(user)),
            password=password,
            certain=found.is_log_complete,
            received_until=time_text(found.received_until),
        )

    async def _find_recovery_stop_position(self, request: BeginRecovery) -> RecoveryEndAtTime:
        """Find the binlog position at which a point-in-time recovery must stop, after waiting until this node is up to
        date. Raises RecoveryStopPointNotFoundError.
        """
        received_until = None
        if request.until is not None:
            received_until = await self._wait_for_received_up_to_time(request.channel, request.until_seconds)
        await catch_up(self.node)
        channel = self.channel(request.channel)
        log = await open_log_with_archive(channel.relay, get_archiver(channel))
        if request.before is not None:
            return RecoveryEndAtTime(end=await find_recovery_stop_position(log, before=transactions(request.before)))
        if request.after is not None:
            return RecoveryEndAtTime(end=await find_recovery_stop_position(log, after=transactions(request.after)))
        return await find_end_at_time(log, request.until_seconds, received_until=received_until)

    async def _wait_for_received_up_to_time(self, channel: str, until: float) -> float | None:
        """Return the time up to which the relay has received all of the source's transactions, or None if unknown.

        If the recovery's target time `until` was only seconds ago, first wait briefly for an event or heartbeat that
        proves the log complete up to then.
        """
        deadline = trio.current_time() + IDLE_SOURCE_WAIT_SECONDS_MAX
        while True:
            try:
                status = await self.sources.receiver(channel)
            except KingbusError:
                return None
            text = status.get("received_until")
            # `received_until` is measured by the source's clock. If that clock runs ahead, subtract the difference,
            # because the time of a transaction is taken to be no later than its arrival at the relay.
            ahead = max(0, status.get("clock_difference_seconds") or 0)
            found = parse_time(text) - ahead if text else None
            is_just_over = 0 <= time.time() - until < IDLE_SOURCE_WAIT_SECONDS_MAX
            is_known = found is not None and found >= until
            if is_known or not is_just_over or status["status"] != "running":
                return found
            files = self.channel(channel).relay.state.files
            if files and get_last_commit_timestamp(files[-1]) > until + 1:
                # Stop waiting, because a later transaction already proves that everything up to `until` has arrived.
                return found
            if trio.current_time() >= deadline:
                return found
            await trio.sleep(QUIET_SECONDS_BETWEEN)

    async def set_recovery_expiry(self, name: str, expires: int) -> None:
        """Ask the leader to set the time at which a point-in-time recovery expires. Does nothing if there is no such
        recovery.
        """
        await self.forward("PUT", STORE_RECOVERY_PATH, {"name": name, "expires": expires})

    async def remove(self, name: str) -> None:
        """Ask the leader to remove a point-in-time recovery and its user. Raises NotFoundError."""
        await self.forward("DELETE", RECOVERIES_PATH, {"name": name})

    def _describe_recovery(self, user: User) -> RecoveryData:
        names = {number: name for name, number in self.relays.state.channels.items()}
        channel = names.get(user.channel, "")
        of_channel = self.channel(channel).relay.state
        return RecoveryData(
            name=user.name,
            user=user.name,
            channel=channel,
            end=LogEndData(
                time=time_text(user.end.time),
                gtid_set=_format_encoded_gtid_set(user.end.executed),
                file=user.end.file_name,
                position=user.end.position,
            ),
            addresses=addresses(of_channel, self.node, self.relays.state),
            expires=time_text(user.expires),
            without=format_gtids_as_list(decode_cached_gtid_set(user.left_out)) if user.left_out else [],
            empties=user.empties,
            only=list(user.tables),
        )


@lru_cache(maxsize=RECOVERIES_MAX)
def _format_encoded_gtid_set(encoded: bytes) -> str:
    """Format an encoded GTID set as text. The result is cached, because large sets are slow to format."""
    return str(decode_cached_gtid_set(encoded))


def addresses(state: RelayState, node: RaftDriver, default: RelayState) -> list[str]:
    """Return the host:port addresses from which a replica can read this channel, best first: Raft followers, then the
    busier leader, then nodes that are down.

    A channel without ports of its own is reached through the ports of the `default` channel.
    """
    status = node.status()
    up, leader = status.up, status.leader_id
    found = sorted(
        list(iter_listener_addresses(state, node.cluster, default.members))
        or iter_listener_addresses(default, node.cluster, default.members),
        key=lambda each: (each[0].id not in up, each[0].id == leader),
    )
    return [str(address) for _, address in found]
