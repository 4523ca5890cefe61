"""Defines `Problem`, with which any part of a node reports a fault or warning, and `ProblemCode`, which has the row of
every code that the core names. The other rows are in the `problems` of their feature.

`kingbus status`, `kingbus doctor`, the web page, the event journal, the metric `kingbus_problem`, conf/alerts.yaml and
docs/reference/findings.md are all derived from the rows.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Flag, StrEnum, auto
from typing import Any, Final, Literal, NamedTuple, Self, TypeAlias

from kingbus.base.feature_problems import load_feature_problems
from kingbus.base.texts import format_instance_seed_command, format_promotion_command

DISK_RESERVE_FULL_TEXT: Final = "reserve full"
"""The error text shown when replication from the source is paused because the disk space allowed by `reserve-data-size`
is used up.
"""
NEXT_LOGIN_FAILS_WARNING_PREFIX: Final = "the next connection to the source will fail"
"""The beginning of the warning that the source server now rejects kingbus's login, although the existing replication
connection still works.
"""
SELF_REMOVAL_AUDIT_TEXT: Final = "started; this node cannot record the result after it has left"
"""The result text in the audit log when a node is asked to remove itself from the cluster. The node stops once it is
removed, so it cannot log the real result.
"""
CLOCK_SKEW_SECONDS_MAX: Final = 5.0
"""A clock difference of this many seconds, between nodes or between the leader and a source server, causes a warning.
The limit is generous because the source reports its time only in whole seconds.
"""
CLOCK_CUTS_OFF_SECONDS: Final = 86_000.0
"""From about this difference between their clocks, members refuse each other's certificates."""

Severity: TypeAlias = Literal["warning", "degraded", "down"]


class Effect(StrEnum):
    """What an action's commands do, at worst. Advice is held back by this, and never by its words."""

    NONE = "none"
    WAITS = "waits"
    """The action asks nothing of the operator."""
    CHANGES_ROLE = "changes-role"
    """It changes which server takes writes, confirms commits, or counts as having the right rows."""
    ERASES = "erases"


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """A fault or warning that a node reports to the operator, such as a full disk."""

    code: str
    """A `ProblemCode`, or the plain string that another member has sent, which this release may not know."""
    text: str
    subject: str = ""
    """The address of the database server that has this problem. Empty if the problem concerns the reporting kingbus
    node itself.
    """
    action: str = ""
    """The fix for this problem, as a complete command or a short sentence. It is set only if the generic fix for the
    problem's code in `ProblemCode` is not specific enough.

    In messages between members and in the API's `ProblemData`, this field is called `step`, for compatibility.
    """
    advice: str = ""
    """A longer explanation of how to fix the problem, including alternatives. The admin API (`ProblemData`) returns
    this text in its field `action`.
    """
    cause: str = ""
    """The underlying reason for this problem, which also appears inside the full message `text`. It is stored
    separately for code that needs only the reason.
    """
    is_only_warning: bool = False
    """Whether the problem does no harm yet, and so counts only as a warning."""
    effect: Effect | None = None
    """The effect of `action`, if it is not the one that `ProblemCode` has for the code."""
    advice_erases: bool = False
    """Whether `advice` offers to erase a server, at least as an alternative."""
    action_if_unsafe: str = ""
    """What replaces `action` and `advice` unless commits are safe, because those offer a promotion."""
    is_cause_unknown: bool = False
    """Whether the action only guesses at the cause, so that another problem may explain this one."""
    awaits_guard: bool = False
    """Whether a guard would make the read-only source writable, if a restart is the cause."""
    shown_text: str = ""
    """What people see in place of `text`, if that has a command which only the next step may show."""
    statements: str = ""
    """The SQL in `action` that grants a missing privilege."""

    def __str__(self) -> str:
        return self.text


class PrometheusAlertRule(NamedTuple):
    """The Prometheus alerting rule for a finding. The alert `name` fires once the problem has lasted for the duration
    `after`, such as "5m".
    """

    name: str
    after: str


class Need(Flag):
    """What a remedy needs of a site. `admin.health.table.pick_remedy` knows which of these a site has."""

    NOTHING = 0
    GTIDS = auto()
    SAFE_COMMITS = auto()
    OWN_SERVER = auto()
    """The source is not a provider's, so that its administrator may replace it, set variables and edit its files."""


class Remedy(NamedTuple):
    """A remedy in short, for `kingbus status`, and at length, for `kingbus doctor`."""

    action: str
    advice: str = ""
    needs: Need = Need.NOTHING


def _at_provider(setting: str) -> Remedy:
    return Remedy(f"set {setting} in the parameters of the source's provider")


@dataclass(frozen=True, slots=True)
class ProblemKind:
    """The row of one problem code: its default severity, description and remedies, and its traits.

    A health check may replace `cause`, `action` and `advice` with texts that contain the actual server names and
    addresses.
    """

    severity: Severity
    alert: PrometheusAlertRule | None
    """The Prometheus alert for this finding. None if only a command such as `kingbus doctor` can detect the problem, so
    that no node exports it as a metric.
    """
    description: str
    action: str
    """The short remedy that `kingbus status` prints for this finding, as a complete command or one sentence."""
    advice: str = ""
    """The longer remedy that `kingbus doctor` prints instead of the short `action`. Commands in the text are in
    backticks.
    """
    cause: str = ""
    breaks_functionality: bool = False
    """Whether this problem means that something does not work now, so that `kingbus doctor` exits with status 2."""
    only_warning_if: str = ""
    """A sentence for the documentation that says when this problem is only a warning instead of having its usual
    severity. Empty if it never is.
    """
    effect: Effect = Effect.NONE
    """The effect of this code's actions. A check whose own action has another effect says so."""
    advice_erases: bool = False
    """Whether the advice offers to erase a server, at least as an alternative."""
    needs: Need = Need.NOTHING
    """What a site must have to follow `action` and `advice`."""
    fallbacks: Sequence[Remedy] = ()
    """The remedies for other sites, best first. The last one needs nothing."""
    member_headline: str = ""
    """The first line of `kingbus status` if members report the problem. `{}` stands for their names."""
    receiver_text: str = ""
    """What is said of a source whose receiver fails with this code. Without it, the failure is a `source-error`."""
    starvation_text: str = ""
    """What is said of a starved member that has this problem too, if starvation explains it."""
    unpromotable_rank: int = 0
    """Above 0 if the problem explains why a server cannot be promoted. The lowest rank is named as the cause."""
    means_no_leader: bool = False
    means_absent_member: bool = False
    may_mean_refused_login: bool = False
    """Whether the source's refusal of the relay's login has this code."""
    restarts_member: bool = False
    """Whether this is a warning whose remedy restarts a member that works."""
    concerns_role: bool = False
    """Whether its remedy is held back while it is open which server takes writes, whatever its effect."""
    unsettles_source: bool = False
    """Whether it means that another server may be about to take the source's place."""
    concerns_guards: bool = False
    """Whether it says that the guards would not replace the source now."""
    names_candidate: bool = False
    """Whether the promotion in its advice gets the address of the best candidate."""
    explains_standstill: bool = False
    """Whether it explains why a member takes no entries."""
    has_own_check: bool = False
    """Whether a check turns the members' reports of it into findings, so that they are not shown as they come."""
    is_stored: bool = False
    """Whether the Raft log holds it, so that every leader knows it at once."""
    ends_once: Literal["", "answering", "promotable"] = ""
    """What the journal must see of a server to call the problem over, if the usual evidence does not fit."""
    is_journaled_as_state: bool = False
    """Whether the journal records it as a change of state, and so writes no warning."""

    @property
    def remedies(self) -> tuple[Remedy, ...]:
        return Remedy(self.action, self.advice, self.needs), *self.fallbacks


_NO_LEADER_ALERT: Final = PrometheusAlertRule("KingbusNoLeader", "30s")
_NODE_DOWN_ALERT: Final = PrometheusAlertRule("KingbusNodeDown", "1m")
NODE_NOT_READY_ALERT: Final = PrometheusAlertRule("KingbusNodeNotReady", "5m")
_STATUS_UNKNOWN_ALERT: Final = PrometheusAlertRule("KingbusStatusUnknown", "5m")
_RECEIVER_FAILED_ALERT: Final = PrometheusAlertRule("KingbusReceiverFailed", "30s")
_SEMI_SYNC_OFF_ALERT: Final = PrometheusAlertRule("KingbusSemiSyncOff", "5m")
_SOURCE_SETTING_ALERT: Final = PrometheusAlertRule("KingbusSourceSetting", "10m")
_CONNECTORS_HARMED_ALERT: Final = PrometheusAlertRule("KingbusConnectorsHarmed", "2m")
SERVERS_DIVERGE_ALERT: Final = PrometheusAlertRule("KingbusServersDiverge", "30s")
_SOURCE_ROLE_ALERT: Final = PrometheusAlertRule("KingbusSourceRole", "2m")
_REPLICAS_LOCKED_OUT_ALERT: Final = PrometheusAlertRule("KingbusReplicasLockedOut", "2m")
_DISK_RESERVE_TOO_SMALL_ALERT: Final = PrometheusAlertRule("KingbusReserveTooSmall", "10m")
_VERSIONS_DIFFER_ALERT: Final = PrometheusAlertRule("KingbusVersionsDiffer", "1d")
_CONFIGURATION_ALERT: Final = PrometheusAlertRule("KingbusConfiguration", "6h")
_CERTIFICATE_UNUSABLE_ALERT: Final = PrometheusAlertRule("KingbusCertificateUnusable", "5m")

_SYNCHRONIZE_CLOCKS_ADVICE: Final = "synchronize the clocks: `chronyc tracking` or `timedatectl` shows their state"
_RENEW_CERTIFICATE_ADVICE: Final = "put a new certificate and its key in the same files: they need no restart"
_RAISE_FILE_LIMIT_ADVICE: Final = "raise the limit (LimitNOFILE of systemd, ulimit -n) and restart the member"
_RAISE_RESERVE_SIZE_ADVICE: Final = "set a larger reserve-data-size on every member, and restart one at a time"
_LIST_CANDIDATES_COMMAND: Final = "kingbus source candidates"
_SEMI_SYNC_ON_COMMAND: Final = "kingbus source semi-sync on --as USER"
_UPGRADE_CHECK_COMMAND: Final = "kingbus cluster upgrade-check"
SEMI_SYNC_OFF_ADVICE: Final = (
    "If commits wait for the relay, and must go on without it: `kingbus source semi-sync off HOST:PORT --as USER`"
)
AWAIT_ELECTION_ADVICE: Final = "wait for the election: `kingbus status --watch`"
FAILED_ELECTION_ADVICE: Final = (
    "If it fails, solve the members' other problems; their logs show which members they cannot reach"
)
ADD_VOTERS_ADVICE: Final = (
    "add members until three vote. With a site's folder, follow 'Replacing a machine' in the manual. "
    "Otherwise, for each: `kingbus token create`, then on its machine, with an "
    "empty data-dir: `kingbus join --config FILE --via {via} --token TOKEN`"
)
_START_WITHOUT_GTIDS: Final = (
    "run `kingbus source start`. If the primary was replaced or restored, it may refuse, and then names the next step"
)
_START_REPLICA_ADVICE: Final = "on the replica: START REPLICA"
_FEW_REPLICAS_AWAY_CONDITION: Final = "it is attached, or the only one away, or at most half of the replicas are away"


def _make_divergence_problem_kind(
    meaning: str, severity: Severity = "degraded", effect: Effect = Effect.CHANGES_ROLE, **traits: Any
) -> ProblemKind:
    """Build the problem description for a case in which a database server's transactions differ from the relay's.

    Every remedy may lose data, so the action recommends none, and refers to the choices that `kingbus status` lists.
    """
    action = "choose among the commands that kingbus status shows for this server"
    kind = ProblemKind(severity, SERVERS_DIVERGE_ALERT, meaning, action, breaks_functionality=True, effect=effect)
    return replace(kind, **traits)


class CodeWithRow(StrEnum):
    """The code of a problem, with its row in `kind`.

    Codes also arrive as plain strings, from members of any release and from the journal. So compare with `==`, and look
    them up with `get_problem_kind`.
    """

    kind: ProblemKind

    def __new__(cls, value: str, kind: ProblemKind) -> Self:
        code = str.__new__(cls, value)
        code._value_, code.kind = value, kind
        return code

    def __repr__(self) -> str:
        """Look like the plain string, so that no message or log depends on where a code came from."""
        return repr(self.value)


class ProblemCode(CodeWithRow):
    """The problems that the core raises or judges."""

    # The formatter would put each row into a second pair of brackets.
    # fmt: off
    # Members
    NODE_SILENT = "node-silent", ProblemKind(
        "down", None,
        "the node asked for the status does not answer",
        "start kingbus on the machine that does not answer; meanwhile, ask another member with --admin URL",
        "check the node's admin address, or ask another member with --admin URL. If the node does not run, start it: "
        f"`kingbus run --config FILE`. {SEMI_SYNC_OFF_ADVICE}",
        breaks_functionality=True,
    )
    NODE_WAITING = "node-waiting", ProblemKind(
        "down", NODE_NOT_READY_ALERT,
        "the node asked for the status has an empty data directory, and waits until it may found or join a cluster",
        "mount the node's data volume, or do what its status and its log say",
        breaks_functionality=True,
    )
    REQUEST_FAILED = "request-failed", ProblemKind(
        "degraded", _STATUS_UNKNOWN_ALERT,
        "a request for part of the status failed, so other faults may be hidden",
        "check the node's log, and ask another member",
    )
    NO_MAJORITY = "no-majority", ProblemKind(
        "down", _NO_LEADER_ALERT,
        "too few voters are up for a majority, so the relay stores no new transactions",
        "start the members that are down",
        cause="too many voting members are down, or this node cannot reach them at their peer-url",
        breaks_functionality=True,
        means_no_leader=True,
        is_journaled_as_state=True,
    )
    NO_LEADER = "no-leader", ProblemKind(
        "down", _NO_LEADER_ALERT,
        "there is no leader of the cluster, so the relay stores no new transactions",
        "wait for the election of a leader; if it fails, solve the members' other problems",
        f"{AWAIT_ELECTION_ADVICE}. {FAILED_ELECTION_ADVICE}",
        "an election is in progress, a voter's disk stalls, or the members cannot reach each other's peer-url",
        breaks_functionality=True,
        effect=Effect.WAITS,
        means_no_leader=True,
        is_journaled_as_state=True,
    )
    NODE_CUT_OFF = "node-cut-off", ProblemKind(
        "down", NODE_NOT_READY_ALERT,
        "the node asked for the status cannot reach the other members, which have a leader",
        "repair the network between this node and the peer-url of the other members",
        cause="a firewall, a route or a DNS name keeps this node from the other members' peer-url",
        breaks_functionality=True,
        means_no_leader=True,
    )
    MEMBER_DOWN = "member-down", ProblemKind(
        "degraded", _NODE_DOWN_ALERT,
        "a member is not reached by the rest of the cluster",
        "start kingbus on the machine of the member that is down",
        means_absent_member=True,
        is_journaled_as_state=True,
    )
    MEMBER_EMPTY = "member-empty", ProblemKind(
        "degraded", _NODE_DOWN_ALERT,
        "a member's node runs on an empty data directory, and takes no part in the cluster",
        "mount the member's data volume; if its data is lost, replace the member",
        means_absent_member=True,
    )
    MEMBER_SILENT = "member-silent", ProblemKind(
        "degraded", _NODE_DOWN_ALERT,
        "a member runs, but hangs or is not reached at its peer-url by the other members",
        "check the member's log, CPU usage and disk; restart the member if it still does not answer",
        means_absent_member=True,
        starvation_text="it does not answer in time",
    )
    MEMBER_STUCK = "member-stuck", ProblemKind(
        "degraded", _NODE_DOWN_ALERT,
        "a member runs, but has taken nothing from the leader for 15 s",
        "check the member's log, its disk and the network to it; restart the member if it still makes no progress",
        means_absent_member=True,
        has_own_check=True,
        starvation_text="it makes no progress",
    )
    MEMBER_CLONED = "member-cloned", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusMemberCloned", "30s"),
        "two processes claim to be one member, or have done so in the last 15 minutes",
        "disable the services kingbus and kingbus-guard on the clone; this warning ends after 15 minutes",
        cause="a machine or a data directory was copied, and kingbus was started on the copy",
        only_warning_if="the clone has stopped",
        member_headline="two processes claim to be {}",
    )
    LOGS_DIFFER = "logs-differ", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusLogsDiffer", "30s"),
        "members have different logs, and those without a majority serve no replica",
        "keep every data directory, and follow 'Logs that differ' in the manual",
        cause="most members were rolled back to older data directories, or have founded the cluster again",
        breaks_functionality=True,
        explains_standstill=True,
        has_own_check=True,
    )
    NO_REDUNDANCY = "no-redundancy", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusNoRedundancy", "15m"),
        "voters were removed or lost and not replaced, so any failure stops the cluster",
        "add members until three vote, with kingbus setup update, or with kingbus token create and kingbus join",
        ADD_VOTERS_ADVICE.format(via="URL"),
        "the recovery with --force-new-cluster removed all other members; one more failure stops the cluster",
        only_warning_if="the cluster has had two voters from the start",
        has_own_check=True,
    )
    MEMBER_BEHIND = "member-behind", ProblemKind(
        "degraded", NODE_NOT_READY_ALERT,
        "a member is more than 64 MB or more than 5 s behind the leader",
        "wait until it has caught up, and restart no other member meanwhile",
        cause="the member is catching up after a pause, or its disk or network is too slow",
        only_warning_if="commits would not have to wait for the lagging member even after one more failure",
        effect=Effect.WAITS,
        starvation_text="it is behind the leader",
    )
    LISTENER_STOPPED = "listener-stopped", ProblemKind(
        "degraded", NODE_NOT_READY_ALERT,
        "replicas cannot attach to a member",
        "start its listener with kingbus server start",
        cause="the member's listener for replicas was stopped, or never started",
        breaks_functionality=True,
        only_warning_if="another member listens",
    )
    VERSIONS_DIFFER = "versions-differ", ProblemKind(
        "warning", _VERSIONS_DIFFER_ALERT,
        "the members run different versions",
        "upgrade the older members, one at a time",
        f"upgrade the older members, one at a time: `{_UPGRADE_CHECK_COMMAND}` shows which can be stopped now",
        "features that need new kinds of Raft log entries stay off until all members support them",
        restarts_member=True,
    )
    SETTINGS_DIFFER = "settings-differ", ProblemKind(
        "warning", _CONFIGURATION_ALERT,
        "the members run with different values of keys that must agree",
        "give those keys the same values at every member, and restart the changed members one at a time",
        cause="what the cluster does depends on which member leads, or which one a reader reaches",
        restarts_member=True,
    )
    FOUNDS_ALONE = "founds-alone", ProblemKind(
        "warning", _CONFIGURATION_ALERT,
        "without its data volume, a member would found a second cluster, and pull from the source",
        "in its configuration, list all members in initial-cluster and set initial-cluster-state to existing; then "
        "restart it",
        cause="the cluster has grown since that member's configuration was written",
        restarts_member=True,
    )
    TASK_FAILED = "task-failed", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusTaskFailed", "5m"),
        "a member's background task has failed and is restarted; commits are not affected",
        "check the member's log for 'a task failed', and restart the member if it goes on",
    )
    MEMBER_WARNS = "member-warns", ProblemKind(
        "warning", PrometheusAlertRule("KingbusMemberWarns", "1h"),
        "a member reports a warning that has no code of its own, usually about its configuration",
        "correct what the warning names, and restart the member",
        "if the warning names a configuration key, correct it, run `kingbus config check FILE` and restart the member. "
        "Otherwise check the member's log",
    )

    # Machines
    DISK_FULL = "disk-full", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusDiskFull", "30s"),
        "a member's disk is full",
        "free some space on the disk of the member's data-dir",
        "free some space on the disk of the member's data-dir: the member then continues by itself. reserve-data-size "
        "must fit the disk",
        "the file system of data-dir is full, so the member stores no new transactions; it still serves its stored "
        "binlogs",
        breaks_functionality=True,
        explains_standstill=True,
        member_headline="the disk is full on {}",
    )
    DISK_SMALL = "disk-small", ProblemKind(
        "warning", PrometheusAlertRule("KingbusDiskTooSmall", "10m"),
        "a disk will be full before old files are purged",
        "on the member's disk: free space there, or set a smaller reserve-data-size and restart the member",
    )
    DISK_STALLS = "disk-stalls", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusDiskStalls", "30s"),
        "a write to a member's log has been going on for 5 s or more",
        "repair that machine's disk, which has stopped completing writes, or replace the member",
        "look at the disk of the member's machine: `iostat -x 1`, `dmesg`. The member continues by itself when the "
        "disk recovers; if the disk does not, replace the member",
        "while its disk stalls, the member stores nothing new and cannot vote, so its replicas wait, and the loss of "
        "another member may stop the cluster",
        breaks_functionality=True,
        explains_standstill=True,
        member_headline="the disk stalls on {}",
    )
    LOG_DAMAGED = "log-damaged", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusLogDamaged", "30s"),
        "a member has found that a part of its Raft log or index is corrupt on disk",
        "check that machine's disk, and start the members that are down",
        "check the disk of the damaged member, and start the members that are down. The member repairs itself as soon "
        "as it reaches a member with a good copy, so keep it running and keep its directory. If no member has a good "
        "copy, the problem ends when the damaged data is purged",
        "the member cannot serve the damaged part of its log, and the cluster has one copy less of that data",
        breaks_functionality=True,
        member_headline="the log is damaged on {}",
    )
    DISK_SLOW = "disk-slow", ProblemKind(
        "warning", PrometheusAlertRule("KingbusDiskSlow", "10m"),
        "in the last five minutes, one write to the log in a hundred took over half a second",
        "give data-dir its own disk with a fast fdatasync",
        "give data-dir its own disk with a fast fdatasync; `iostat -x 1` shows the current disk's load",
        "the disk is slow to sync, or other programs use it too; commits and elections wait for it",
    )
    MEMBER_STARVED = "member-starved", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusMemberStarved", "2m"),
        "a member has spent most of the last seconds waiting for a core",
        "end the load on that machine, or give the node its share of the CPU with CPUWeight=1000 in its unit",
        "`top` shows what takes the CPU of the member's machine. End that load, or give the node its share: `systemctl "
        "set-property kingbus.service CPUWeight=1000`, as in this release's units. In a container, raise its CPU "
        "request or shares. See 'Busy machines' in the manual",
        "other processes take the machine's CPU, and the node competes with each of their threads",
        only_warning_if="the member does not lead, and the other voters are enough for a majority",
        has_own_check=True,
    )
    CPU_LIMITED = "cpu-limited", ProblemKind(
        "warning", PrometheusAlertRule("KingbusCpuLimited", "10m"),
        "a member's control group may use less than one core, or uses up its limit while the member is starved",
        "remove that CPU limit: CPUQuota= of systemd, cpus of Docker, or limits.cpu of Kubernetes",
        cause="a control group that has used up its quota stops until the period ends, and commits wait meanwhile",
    )
    RESERVE_FULL = "reserve-full", ProblemKind(
        "degraded", _RECEIVER_FAILED_ALERT,
        "the source's current binlog file fills reserve-data-size, so the relay has paused receiving",
        _RAISE_RESERVE_SIZE_ADVICE,
        f"{_RAISE_RESERVE_SIZE_ADVICE}. A smaller max_binlog_size at the source keeps one binlog file from filling "
        "that space again",
        "the source's current binlog file is never purged, and fills reserve-data-size by itself",
        breaks_functionality=True,
        member_headline="source error: reserve full",
    )
    RESERVE_SMALL = "reserve-small", ProblemKind(
        "warning", _DISK_RESERVE_TOO_SMALL_ALERT,
        "a single binlog file of the source will fill reserve-data-size",
        "set a larger reserve-data-size on every member, or a smaller max_binlog_size at the source",
        cause="only complete binlog files are purged, never the open one; once the open file fills reserve-data-size, "
        "the relay stops receiving",
        restarts_member=True,
    )
    RESERVE_SHORT = "reserve-short", ProblemKind(
        "warning", _DISK_RESERVE_TOO_SMALL_ALERT,
        "at the source's write rate of the last ten minutes, reserve-data-size holds less history than "
        "`retain.replicas-for` asks for",
        "set a larger reserve-data-size on every member, or let an archive serve older files",
        restarts_member=True,
    )
    OPEN_FILES = "open-files", ProblemKind(
        "warning", PrometheusAlertRule("KingbusFilesRunOut", "5m"),
        "a member uses three quarters of its limit of open files",
        _RAISE_FILE_LIMIT_ADVICE,
        cause="each connected replica needs two file descriptors",
        restarts_member=True,
    )
    CLOCK_DIFFERS = "clock-differs", ProblemKind(
        "warning", PrometheusAlertRule("KingbusClocksDiffer", "5m"),
        "a member's clock differs by 5 s or more from that of the queried node, or a source's clock from the leader's",
        "synchronize the clocks",
        _SYNCHRONIZE_CLOCKS_ADVICE,
        "that machine's clock or this node's clock is wrong; certificates and the age of binlog files depend on it",
    )
    NAME_LOOKUP = "name-lookup", ProblemKind(
        "warning", PrometheusAlertRule("KingbusNameLookupFails", "5m"),
        "a member's look-ups of a host name fail, or take a second or more",
        "repair the name servers in that machine's /etc/resolv.conf, or the name's DNS record",
        "repair the name servers in that machine's /etc/resolv.conf, or the name's DNS record. While look-ups fail, "
        "restart no node or guard: it would forget the last good addresses",
        "a name server does not answer, or does not know the name",
    )
    CERTIFICATE_EXPIRED = "certificate-expired", ProblemKind(
        "degraded", _CERTIFICATE_UNUSABLE_ALERT,
        "a TLS certificate that you configured has expired",
        _RENEW_CERTIFICATE_ADVICE,
        cause="clients that verify it refuse the connection",
        breaks_functionality=True,
    )
    CERTIFICATE_EXPIRES = "certificate-expires", ProblemKind(
        "warning", PrometheusAlertRule("KingbusCertificateExpires", "10m"),
        "a TLS certificate that you configured, or that of a replica, expires within 14 days",
        _RENEW_CERTIFICATE_ADVICE,
        cause="once the certificate has expired, clients that verify it refuse the connection",
    )
    CERTIFICATE_UNUSABLE = "certificate-unusable", ProblemKind(
        "warning", _CERTIFICATE_UNUSABLE_ALERT,
        "the configured files of a certificate cannot be used for TLS",
        "correct the files of the TLS certificate: the member reloads them without a restart",
    )

    # Database servers
    COMMITS_WAIT = "commits-wait", ProblemKind(
        "down", PrometheusAlertRule("KingbusCommitsWait", "15s"),
        "commits at the source wait, so applications cannot write",
        "remove the cause that kingbus status names; do not shut the source down, which would confirm the waiting "
        "commits",
        breaks_functionality=True,
    )
    SOURCE_UNKNOWN = "source-unknown", ProblemKind(
        "degraded", _STATUS_UNKNOWN_ALERT,
        "the leader did not report the replication status of a source",
        "check the leader's log; restart the leader if this persists",
        cause="the leader hangs, or this node cannot reach the leader's peer-url",
    )
    SOURCE_STOPPED = "source-stopped", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusReceiverStopped", "15m"),
        "the receiver is stopped, so the relay pulls no binlogs from the source",
        "kingbus source start",
        cause="the receiver, which pulls binlogs from the source, was stopped or never started",
        needs=Need.GTIDS,
        fallbacks=[Remedy(_START_WITHOUT_GTIDS, _START_WITHOUT_GTIDS)],
        is_journaled_as_state=True,
    )
    SOURCE_UNREACHABLE = "source-unreachable", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusSourceUnreachable", "2m"),
        "the source cannot be reached",
        f"bring the source back, or look for a replica to promote with {_LIST_CANDIDATES_COMMAND}",
        f"bring it back, or promote another server: `{_LIST_CANDIDATES_COMMAND}` compares them, and "
        f"`{format_promotion_command()}` changes to one",
        "the receiver is connecting to the source server",
        needs=Need.GTIDS | Need.OWN_SERVER,
        fallbacks=[Remedy(
            "bring the source back; if another server has replaced it: kingbus source failover --to HOST:PORT",
            "bring it back. The relay follows if the same address leads to a new server. For a new server at another "
            "address: `kingbus source failover --to HOST:PORT`",
            Need.OWN_SERVER,
        ), Remedy(
            "bring the source back, or let its provider do so: the relay goes on when the address answers again",
            "bring it back, or let its provider do so, and check the network to it. The relay goes on by itself, also "
            "if the address then leads to a new server. Only if the applications have moved to a new primary at "
            "another address: `kingbus source failover --to HOST:PORT`",
        )],
        breaks_functionality=True,
        concerns_role=True,
        names_candidate=True,
        is_journaled_as_state=True,
        receiver_text="it cannot be reached",
    )
    SOURCE_PASSWORD = "source-password", ProblemKind(
        "degraded", _RECEIVER_FAILED_ALERT,
        "the source refuses the relay's user or password",
        "kingbus source password --password-file FILE",
        "`kingbus source password --password-file FILE`, where FILE has the replication user's current password at the "
        "source",
        breaks_functionality=True,
        may_mean_refused_login=True,
        is_journaled_as_state=True,
        receiver_text="it refuses user or password",
    )
    SOURCE_PRIVILEGE = "source-privilege", ProblemKind(
        "degraded", _RECEIVER_FAILED_ALERT,
        "the source's user may not replicate",
        "grant REPLICATION SLAVE to that user, with which the relay logs in, at the source",
        "`GRANT REPLICATION SLAVE` at the source, then `kingbus source start`. Unless it is a managed server, run `SET "
        "sql_log_bin = 0` first",
        needs=Need.OWN_SERVER,
        fallbacks=[Remedy(
            "grant REPLICATION SLAVE to that user, with which the relay logs in, at the source",
            "`GRANT REPLICATION SLAVE` at the source, then `kingbus source start`",
        )],
        breaks_functionality=True,
        may_mean_refused_login=True,
        is_journaled_as_state=True,
        receiver_text="its user may not replicate",
    )
    ACCOUNT_LIMIT = "account-limit", ProblemKind(
        "degraded", _SOURCE_SETTING_ALERT,
        "an hourly limit of the relay's account at the source is too low for its polls, or is used up",
        "remove MAX_QUERIES_PER_HOUR and MAX_CONNECTIONS_PER_HOUR from the relay's account at the source",
        cause="unlike a replica, the relay polls its source, and it leaves enough of the limit to reconnect",
        only_warning_if="the limit has not stopped the relay, and neither semi-sync nor a failover needs the polls",
    )
    SOURCE_PURGED = "source-purged", ProblemKind(
        "degraded", _RECEIVER_FAILED_ALERT,
        "the source has purged the transactions that the relay needs next",
        "fail over to a server that still has the transactions, or accept the gap",
        "`kingbus source failover --to HOST:PORT`, with a server that still has the purged transactions. If no server "
        "has them, `kingbus source accept-gap SET` continues without them, and replicas that lack them have to be "
        "rebuilt",
        needs=Need.GTIDS,
        fallbacks=[Remedy(
            "fail over to a server that still has the transactions, or accept the gap",
            "`kingbus source failover --to HOST:PORT`, with a server that still has the purged transactions. If no "
            "server has them, `kingbus source accept-gap FILE:POSITION` continues at that place of the source",
        )],
        breaks_functionality=True,
        is_journaled_as_state=True,
        receiver_text="it no longer has the transactions that the relay needs next",
    )
    SOURCE_SEARCHED = "source-searched", ProblemKind(
        "degraded", _RECEIVER_FAILED_ALERT,
        "a relay without GTIDs is looking for its place in the binary log of a new or restored source",
        "wait until the relay has read that log",
        "watch its progress: `kingbus status --watch`",
        breaks_functionality=True,
        effect=Effect.WAITS,
        is_journaled_as_state=True,
        receiver_text="its binary log does not continue the relay's",
    )
    WRONG_SERVER = "wrong-server", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusSourceUnreachable", "2m"),
        "the source's address leads to a former source, or to a read-only server without a binary log",
        "wait until the address leads to the primary again; if that takes minutes, check its DNS record or proxy",
        breaks_functionality=True,
        effect=Effect.WAITS,
        is_journaled_as_state=True,
        receiver_text="its address leads to another server",
    )
    SOURCE_DAMAGED = "source-damaged", ProblemKind(
        "degraded", _RECEIVER_FAILED_ALERT,
        "the source runs, but a binlog file that the relay needs is damaged or was deleted by hand",
        "put an intact copy of the file in its place, or purge the file and accept the gap",
        "put an intact copy of the file in its place, then `kingbus source start`. Or pull from a server that has the "
        "transactions: `kingbus source failover --to HOST:PORT`. Failing both, run FLUSH BINARY LOGS at the source, "
        "and PURGE BINARY LOGS TO the file after the damaged one. That destroys the transactions up to there which the "
        "relay lacks, so copy those files first. The status then says how to go on with the gap, and replicas have to "
        "be rebuilt",
        needs=Need.OWN_SERVER,
        fallbacks=[Remedy(
            "ask whoever runs the source's machine to repair the file, or to remove it and all earlier ones",
            "ask whoever runs the source's machine to repair the file, then `kingbus source start`. Or pull from a "
            "server that has the transactions: `kingbus source failover --to HOST:PORT`. Failing both, have them "
            "remove the file and all earlier ones. The status then says how to go on with the gap, and readers need "
            "new data",
        )],
        breaks_functionality=True,
        is_journaled_as_state=True,
        receiver_text="it runs, but cannot deliver the next event",
    )
    SOURCE_ERROR = "source-error", ProblemKind(
        "degraded", _RECEIVER_FAILED_ALERT,
        "the relay receives nothing from the source, or the source refuses new connections, for a reason that has no "
        "code of its own",
        "remove the cause that the error names, then run kingbus source start",
        "once the cause of the replication error is fixed: `kingbus source start`, which retries immediately",
        breaks_functionality=True,
        may_mean_refused_login=True,
        is_journaled_as_state=True,
    )
    SOURCE_LAG = "source-lag", ProblemKind(
        "warning", PrometheusAlertRule("KingbusRelayLags", "5m"),
        "the relay is more than a minute behind the source",
        "wait while the relay catches up with the source; otherwise check the network and the members' disks",
        "watch BEHIND: `kingbus status --watch`",
        "the relay is catching up after a pause, or the network or a member's disk is slower than the source",
        effect=Effect.WAITS,
    )
    PULL_SLOWED = "pull-slowed", ProblemKind(
        "warning", PrometheusAlertRule("KingbusRelayLags", "5m"),
        "the relay pulls more slowly, so that no purge overtakes the archive or a replica",
        "wait while the reader catches up; the relay waits at most 30 s for replicas",
        "wait while the reader catches up: `kingbus status --watch`. If other replicas cannot wait for new "
        "transactions, raise reserve-data-size",
        "the source's backlog is larger than reserve-data-size",
        effect=Effect.WAITS,
    )
    PULL_HELD = "pull-held", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusRelayLags", "5m"),
        "the relay waits for the archive, which takes no files or keeps it more than 30 s behind the source",
        "wait while the archive catches up, or raise reserve-data-size",
        "wait while the archive catches up: `kingbus status --watch`. A failover would now lose what the relay lacks. "
        "To end the wait, raise reserve-data-size on every member, or speed up the link to the archive",
        "the archive stores files more slowly than the relay can pull them, and the reserve is full",
        effect=Effect.WAITS,
    )
    SOURCE_PURGES = "source-purges", ProblemKind(
        "warning", PrometheusAlertRule("KingbusSourcePurgesSoon", "5m"),
        "the relay is behind, and within a day the source may purge transactions that the relay lacks",
        "at the source: SET GLOBAL binlog_expire_logs_seconds = 2592000",
        needs=Need.OWN_SERVER,
        fallbacks=[Remedy("raise the binlog retention in the settings of the source's provider")],
    )
    RETENTION_SHORT = "retention-short", ProblemKind(
        "warning", _SOURCE_SETTING_ALERT,
        "the relay has seen the source purge its binlog files, time after time, within less than a day",
        "raise the binlog retention at the source's provider, or in the job that purges its files",
        "raise the binlog retention at the source's provider, or in the job that purges its files. The warning ends "
        "when a closed file has lasted twice as long as the others",
        cause="a provider or a job purges the files, or the source's expiry is short",
    )
    SOURCE_RETENTION = "source-retention", ProblemKind(
        "warning", None,
        "with `doctor`: the provider of a managed source keeps its binary logs for less than a day",
        "raise the binlog retention in the settings of the source's provider",
        cause="the retention is short, so an outage of the relay that lasts longer leaves a gap",
    )
    SOURCE_SETTING = "source-setting", ProblemKind(
        "warning", _SOURCE_SETTING_ALERT,
        "a setting at the source keeps some transactions out of its binary log, so the relay does not get them",
        "restart the source with log_replica_updates = ON",
        "at the source: `log_replica_updates = ON` in its configuration file or its provider's parameters (before "
        "8.0.26 and on MariaDB: log_slave_updates), then restart it. Or pull from the server that it replicates from: "
        "`kingbus source failover --to HOST:PORT`",
        needs=Need.OWN_SERVER,
        fallbacks=[Remedy(
            "set log_replica_updates = ON in the parameters of the source's provider, or pull from its primary",
            "set log_replica_updates = ON in the parameters of the source's provider (before 8.0.26 and on MariaDB: "
            "log_slave_updates), and reboot it. Or pull from the server that it replicates from: "
            "`kingbus source failover --to HOST:PORT`",
        )],
    )
    SOURCE_FILTERS = "source-filters", ProblemKind(
        "warning", _SOURCE_SETTING_ALERT,
        "the source has `binlog_do_db` or `binlog_ignore_db`, so no reader gets the changes of some databases",
        "remove these options from the source's configuration file, and restart the source",
        needs=Need.OWN_SERVER,
        fallbacks=[Remedy(
            "remove these options from the parameters of the source's provider, and reboot the source",
        )],
    )
    SOURCE_NO_CHECKSUMS = "source-no-checksums", ProblemKind(
        "warning", _SOURCE_SETTING_ALERT,
        "the source writes no checksums, so damaged events reach all readers unnoticed",
        "at the source: SET GLOBAL binlog_checksum = CRC32",
        needs=Need.OWN_SERVER,
        fallbacks=[_at_provider("binlog_checksum = CRC32")],
    )
    SOURCE_LOGS_STATEMENTS = "source-logs-statements", ProblemKind(
        "degraded", _CONNECTORS_HARMED_ALERT,
        "a connector is known, and the source logs statements in place of rows",
        "at the source: SET GLOBAL binlog_format = ROW",
        needs=Need.OWN_SERVER,
        fallbacks=[_at_provider("binlog_format = ROW")],
        breaks_functionality=True,
    )
    SOURCE_COMPRESSES = "source-compresses", ProblemKind(
        "degraded", _CONNECTORS_HARMED_ALERT,
        "the source compresses its events, and a connector's user has no `--tables`, so it gets them compressed",
        "kingbus user set USER --tables '*.*'",
        breaks_functionality=True,
    )
    SOURCE_PARTIAL_JSON = "source-partial-json", ProblemKind(
        "degraded", _CONNECTORS_HARMED_ALERT,
        "a connector is known, and the source logs only the differences of JSON documents",
        "at the source: SET GLOBAL binlog_row_value_options = ''",
        needs=Need.OWN_SERVER,
        fallbacks=[_at_provider("binlog_row_value_options = ''")],
        breaks_functionality=True,
    )
    SOURCE_ROW_IMAGE = "source-row-image", ProblemKind(
        "warning", _SOURCE_SETTING_ALERT,
        "a connector is known, and the source logs rows without all their columns",
        "at the source: SET GLOBAL binlog_row_image = FULL",
        needs=Need.OWN_SERVER,
        fallbacks=[_at_provider("binlog_row_image = FULL")],
    )
    SOURCE_ROLE = "source-role", ProblemKind(
        "warning", _SOURCE_ROLE_ALERT,
        "no member of the replication group with the configured role can be pulled from",
        "let the relay reach the member that has the role (primary or secondary) in the replication group",
        "let the relay reach the Group Replication member that has the configured role. If that server lacks "
        "transactions, check there what its applier waits for: `SHOW PROCESSLIST`; with semi-sync it needs "
        "rpl_semi_sync_source_wait_no_replica=OFF",
    )
    NOT_PROMOTED = "not-promoted", ProblemKind(
        "degraded", _SOURCE_ROLE_ALERT,
        "the new source is still read-only after a failover",
        "make the new source writable",
        effect=Effect.CHANGES_ROLE,
        concerns_role=True,
        unsettles_source=True,
    )
    PROMOTION_OPEN = "promotion-open", ProblemKind(
        "degraded", _SOURCE_ROLE_ALERT,
        "the promotion of a replica to source has begun, and is neither finished nor called off",
        "repeat kingbus source failover --as, or run kingbus source call-off",
        effect=Effect.CHANGES_ROLE,
        is_stored=True,
        unsettles_source=True,
    )
    NOT_REJOINED = "not-rejoined", ProblemKind(
        "degraded", _SOURCE_ROLE_ALERT,
        "a former source is now a replica, but applies nothing because source-side semi-sync is still on there",
        "kingbus source rejoin HOST:PORT --as USER",
        breaks_functionality=True,
        needs=Need.OWN_SERVER,
        fallbacks=[Remedy(
            "have that server's provider switch its source-side semi-sync off",
        )],
        effect=Effect.CHANGES_ROLE,
    )
    FAILOVER_UNREADY = "failover-unready", ProblemKind(
        "warning", PrometheusAlertRule("KingbusFailoverUnready", "15m"),
        "a guard was started, but could not replace the source if the source died now",
        _LIST_CANDIDATES_COMMAND,
        concerns_role=True,
        concerns_guards=True,
    )
    INSTANCE_STOPS_LATE = "instance-stops-late", ProblemKind(
        "warning", _CONFIGURATION_ALERT,
        "a reboot may stop the node before the database server on its machine",
        "order the node's unit before the database's",
        cause="a server that loses the relay during its shutdown confirms the commits that wait",
    )
    INSTANCE_STARTS_WRITABLE = "instance-starts-writable", ProblemKind(
        "warning", _CONFIGURATION_ALERT,
        "the option files of a database server beside a guard lack `read_only`",
        "add read_only = ON to the server's my.cnf",
        cause="a former source that returns takes writes until a guard has closed it",
    )
    SOURCE_SUSPECT = "source-suspect", ProblemKind(
        "degraded", SERVERS_DIVERGE_ALERT,
        "the source may have lost rows, so guards do not make it writable",
        "kingbus instance verify HOST:PORT --as USER --against HOST:PORT",
        is_stored=True,
    )
    INCIDENT = "incident", ProblemKind(
        "degraded", SERVERS_DIVERGE_ALERT,
        "the source has logged an INCIDENT event: its binary log lacks changes",
        "rebuild the replicas and make a new backup, then run kingbus source clear-incident",
        "the source's error log says which changes are missing. Rebuild the replicas from the source "
        f"(`{format_instance_seed_command()} --from SOURCE`) and make a new backup. Then: "
        "`kingbus source clear-incident`",
        needs=Need.GTIDS | Need.OWN_SERVER,
        fallbacks=[Remedy(
            "rebuild the replicas and make a new backup, then run kingbus source clear-incident",
            "the source's error log says which changes are missing. Make a new backup, and rebuild the replicas from "
            "it. Then: `kingbus source clear-incident`",
        )],
        breaks_functionality=True,
        advice_erases=True,
        is_stored=True,
    )
    DEMOTED = "demoted", ProblemKind(
        "degraded", _SOURCE_ROLE_ALERT,
        "the source has become read-only",
        "fail over to the server that was promoted, or make the source writable again if none has replaced it",
        needs=Need.OWN_SERVER,
        fallbacks=[Remedy(
            "wait for the provider's switch; if the new primary has another address, fail over to that",
        )],
        breaks_functionality=True,
        only_warning_if="the source replicates from another server, and semi-sync is not configured",
        effect=Effect.CHANGES_ROLE,
        concerns_role=True,
    )
    NOT_REPLICATING = "not-replicating", ProblemKind(
        "warning", _SOURCE_ROLE_ALERT,
        "the relay's source is itself meant to be a replica of another server, and its replication is stopped",
        "at the source: START REPLICA",
        needs=Need.OWN_SERVER,
        fallbacks=[Remedy(
            "start the source's replication, in the way that its provider offers",
        )],
    )
    SEMI_SYNC_OFF = "semi-sync-off", ProblemKind(
        "degraded", _SEMI_SYNC_OFF_ALERT,
        "semi-sync is configured, but the source does not wait for the relay",
        _SEMI_SYNC_ON_COMMAND,
        needs=Need.OWN_SERVER,
        fallbacks=[Remedy("kingbus source set --no-semi-sync")],
    )
    FOUNDER_UNHEARD = "founder-unheard", ProblemKind(
        "degraded", _SEMI_SYNC_OFF_ALERT,
        "the relay acknowledges no commit, because a missing founder or data volume may hold an earlier log",
        "if the cluster has run before, restart its nodes with their data volumes mounted; otherwise start the missing "
        "founder, or at a single node switch the relay's semi-sync on",
    )
    SEMI_SYNC_TIMED_OUT = "semi-sync-timed-out", ProblemKind(
        "degraded", _SEMI_SYNC_OFF_ALERT,
        "the source has fallen back to asynchronous replication",
        "wait until the relay has caught up with the source; if the relay still does not acknowledge commits, switch "
        "its semi-sync on",
        effect=Effect.WAITS,
    )
    SEMI_SYNC_SHARED = "semi-sync-shared", ProblemKind(
        "degraded", _SEMI_SYNC_OFF_ALERT,
        "other replicas acknowledge commits without the relay",
        "turn semi-sync off at the source's other replicas",
    )
    SEMI_SYNC_WEAK = "semi-sync-weak", ProblemKind(
        "warning", _SOURCE_SETTING_ALERT,
        "the source waits for the relay now, but one of its semi-sync settings allows commits to be lost",
        _SEMI_SYNC_ON_COMMAND,
    )
    LOCKOUT_RISK = "lockout-risk", ProblemKind(
        "warning", _SOURCE_SETTING_ALERT,
        "if commits that wait for semi-sync used up all connections of the source, the relay could not log in to "
        "release them",
        _SEMI_SYNC_ON_COMMAND,
    )
    TAKEOVER_UNREADY = "takeover-unready", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusTakeoverUnready", "2m"),
        "a voting member has no spare connections to the source, so commits may stop if that member has to lead the "
        "cluster",
        "make sure that this member can reach the source and log in; if its login was denied, restart the member "
        "afterwards",
    )
    SECOND_WRITER = "second-writer", _make_divergence_problem_kind(
        "another server takes writes that the relay will not get",
        "down",
        unsettles_source=True,
    )
    STRANDED = "stranded", _make_divergence_problem_kind(
        "a former source has transactions that never reached the relay before the failover",
        effect=Effect.ERASES,
    )
    AHEAD = "ahead", _make_divergence_problem_kind(
        "another database server receives transactions that the relay's read-only source does not",
        unsettles_source=True,
    )
    HISTORY_DIFFERS = "history-differs", _make_divergence_problem_kind(
        "a database server has lost or replaced transactions that the relay has already stored",
    )
    GAP = "gap", _make_divergence_problem_kind(
        "the server that should become the source has purged transactions that the relay lacks",
        effect=Effect.NONE,
    )
    ERRANT = "errant", _make_divergence_problem_kind(
        "the server that should become the source has errant transactions, which the old source never had",
        effect=Effect.ERASES,
    )
    STRAY = "stray", _make_divergence_problem_kind(
        "a server that was promoted to source lacks transactions that the relay has stored",
    )
    ABANDONED = "abandoned", _make_divergence_problem_kind(
        "a database server has a transaction whose loss an operator has already accepted",
        effect=Effect.ERASES,
    )
    UNPROVEN = "unproven", _make_divergence_problem_kind(
        "a new source cannot be shown to have the transactions and the columns that the readers have",
    )

    # Replicas
    REPLICA_AWAY = "replica-away", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusReplicaAway", "10m"),
        "a replica is away: it was connected within `retain.replicas-for`, but is not connected to any member now",
        _START_REPLICA_ADVICE,
        "on the replica: `SHOW REPLICA STATUS` has Last_IO_Error; then `START REPLICA`",
        "the replica is stopped, has an error, or is unable to reach the members",
        only_warning_if="only one replica is disconnected, or at most half of the replicas are away",
        is_journaled_as_state=True,
    )
    REPLICA_CUT_OFF_SOON = "replica-cut-off-soon", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusReplicaCutOffSoon", "2m"),
        "a replica will be cut off within the hour, when a binlog file that it needs is purged",
        _START_REPLICA_ADVICE,
        "on the replica: `SHOW REPLICA STATUS` has Last_IO_Error; then `START REPLICA`",
        only_warning_if=_FEW_REPLICAS_AWAY_CONDITION,
    )
    REPLICA_CUT_OFF = "replica-cut-off", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusReplicaCutOff", "0s"),
        "a replica is cut off: a binlog file that it needs has been purged",
        f"rebuild the replica: {format_instance_seed_command()}",
        cause="the relay has purged the binlog files that the replica still needs",
        only_warning_if="the replica is a connector that polls",
        breaks_functionality=True,
        effect=Effect.ERASES,
        advice_erases=True,
        is_journaled_as_state=True,
    )
    REPLICA_DOES_NOT_FIT = "replica-does-not-fit", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusReplicaRefused", "30s"),
        "a replica is refused: it has stopped with error 1236 for another reason than a purge",
        "on the replica: remove the cause in Last_IO_Error, then START REPLICA",
        "on the replica: `SHOW REPLICA STATUS`; remove the cause, then `START REPLICA`",
        breaks_functionality=True,
        is_journaled_as_state=True,
    )
    REPLICA_SLOW = "replica-slow", ProblemKind(
        "warning", PrometheusAlertRule("KingbusReplicaLags", "5m"),
        "a replica is lagging: it receives transactions more than a minute after the relay does",
        "check the replica's applier, its relay log space and the network",
        "on the replica: `SHOW REPLICA STATUS` has Replica_SQL_Running, Last_SQL_Error and Relay_Log_Space",
        "the replica is catching up after a pause, the network is slow, or the replica's relay logs are full because "
        "it applies transactions too slowly or not at all",
    )
    REPLICA_NOT_APPLYING = "replica-not-applying", ProblemKind(
        "degraded", None,
        "with `doctor --replica-user`: a replica applies nothing",
        _START_REPLICA_ADVICE,
        "on the replica: `START REPLICA`",
        "the replica's applier (SQL thread) was stopped",
        breaks_functionality=True,
    )
    REPLICA_APPLIES_LATE = "replica-applies-late", ProblemKind(
        "warning", None,
        "with `doctor --replica-user`: a replica applies more than a minute late",
        "check what the replica's applier waits for",
        "on the replica: `SHOW PROCESSLIST` shows what is being applied; replica_parallel_workers sets how many "
        "threads apply in parallel",
        "the replica's disk is slow, a transaction is large, a table has no primary key, or too few workers apply in "
        "parallel",
    )
    QUERIES_REFUSED = "queries-refused", ProblemKind(
        "degraded", _CONNECTORS_HARMED_ALERT,
        "the source refuses the account of a user with `--queries-as`",
        "kingbus user set USER --queries-password-file FILE",
        breaks_functionality=True,
    )
    READERS_CLEAR_TEXT = "readers-clear-text", ProblemKind(
        "warning", _CONFIGURATION_ALERT,
        "the source demands TLS, but readers of a member get its rows in clear text",
        "switch TLS on at these readers",
        "switch TLS on at these readers. At a replica of MySQL 8.0.23 or later: "
        "`STOP REPLICA IO_THREAD; CHANGE REPLICATION SOURCE TO SOURCE_SSL = 1; START REPLICA IO_THREAD`",
        "they have attached before the listeners took over the source's `require_secure_transport`",
    )
    REPLICAS_LOGIN = "replicas-login", ProblemKind(
        "degraded", _REPLICAS_LOCKED_OUT_ALERT,
        "a member refuses the login of replicas (error 1045)",
        "give the replicas the right password, or set the replicas' current password on the relay",
        "on each replica: `STOP REPLICA; CHANGE REPLICATION SOURCE TO SOURCE_PASSWORD = '...'; START REPLICA`. Or set "
        "the password that they have: `kingbus user set USER --password-file FILE`",
        "the replicas' user, password or certificate is not accepted, or the user may not replicate; `kingbus audit` "
        "shows what was changed",
        breaks_functionality=True,
        only_warning_if="all known replicas are attached, so the refused login comes from an unknown client",
        member_headline="replicas cannot log in to {}",
    )
    REPLICAS_REFUSED = "replicas-refused", ProblemKind(
        "degraded", _REPLICAS_LOCKED_OUT_ALERT,
        "in the last five minutes, a member refused clients because it had reached its connection limit",
        _RAISE_FILE_LIMIT_ADVICE,
        f"{_RAISE_FILE_LIMIT_ADVICE}, or add members; `kingbus server status` shows who is attached",
        "a member accepts only as many clients as its limit of open files allows, and at most three quarters of them "
        "from one address",
        breaks_functionality=True,
    )

    # The archive
    ARCHIVE_BEHIND = "archive-behind", ProblemKind(
        "warning", PrometheusAlertRule("KingbusArchiveBehind", "5m"),
        "binlog files are not being archived, or are archived more than ten minutes late",
        "make the archive writable",
        "make the archive writable: missing files are then written automatically; `kingbus archive status` shows the "
        "progress",
        "once the reserve is full, the relay waits for the archive, and readers get nothing new",
    )
    # fmt: on


_kinds_by_code = {code.value: code.kind for code in ProblemCode}


def add_problems(codes: type[CodeWithRow], *, after: Mapping[str, ProblemCode] | None = None) -> None:
    """Add a feature's rows. The reference lists each after the one before it, or after the core's row in `after`."""
    global _kinds_by_code  # noqa: PLW0603 - replaced at once, since threads read it
    order = list(_kinds_by_code)
    previous = order[-1]
    for code in codes:
        assert code not in order, f"{code} has two rows"
        order.insert(order.index((after or {}).get(code, previous)) + 1, code.value)
        previous = code
    kinds = _kinds_by_code | {code.value: code.kind for code in codes}
    _kinds_by_code = {name: kinds[name] for name in order}


def problem_kinds() -> Mapping[str, ProblemKind]:
    """Return the rows of the core and of all registered features, by code."""
    load_feature_problems()
    return _kinds_by_code


def get_problem_kind(code: str) -> ProblemKind:
    """Return the row of `code`. A code that this release does not know gets that of a warning without traits."""
    return problem_kinds().get(code, ProblemCode.MEMBER_WARNS.kind)
