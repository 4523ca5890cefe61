"""Collects the cluster state that the status web page shows, once per refresh for all connected browsers. That includes
the large headline, the table of connected and disconnected replicas, and how far back in time the binlog files of a
channel and of its archive go.

The cluster's health verdict stays `OK` while there are only warnings, because scripts rely on that. But a person who
sees a green OK reads no further, so the headline also reports a recent failover, commits that semi-sync no longer
protects, and automatic failover that is not ready.
"""

import json
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NotRequired, TypedDict, get_args

import trio

from kingbus.admin.health import replica_states
from kingbus.admin.health.checks.finding import LISTED_NAMES_MAX, Finding, condense_findings_for_display
from kingbus.admin.health.next_step import choose_next_step
from kingbus.admin.health.report import SourceStatus
from kingbus.admin.health.site import ChannelServersSummary, summarize_channels
from kingbus.admin.health.status_rows import receiver_status_by_channel
from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.admin.health.summary import ReplicaDisplayNames
from kingbus.admin.health.verdict import OK, ClusterHealthVerdict
from kingbus.admin.http.page import events
from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.admin.status.examiner import HealthCheckResult
from kingbus.admin.status.history import SAMPLE_INTERVAL_SECONDS, ThroughputAndLagSample
from kingbus.base.api_types import ArchiveData, ClusterReplicaData, ClusterStatusData, InstanceData, SeenReplicaData
from kingbus.base.gtid_texts import shorten_gtid_sets
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.problems import Severity
from kingbus.base.texts import quote_shell_word
from kingbus.mysql.servers.identity import derive_server_identity

PAGE_REFRESH_SECONDS: Final = 1.0
REPLICAS_PER_EXTRA_REFRESH_SECOND: Final = 400
"""Slows the status page's refresh in large clusters: the pause between refreshes grows by one second for this many
replicas, up to `PAGE_REFRESH_SECONDS_MAX`.
"""
PAGE_REFRESH_SECONDS_MAX: Final = 10.0
_LIVE_SOURCE_STATUS_FIELDS: Final = (
    "status",
    "error",
    "mysql_addr",
    "mysql_addrs",
    "current_addr",
    "source_version",
    "seconds_behind_source",
    "semi_sync",
    "semi_sync_active",
    "is_encrypted",
    "instances",
    "by_position",
)
"""The fields of the replication status that the status page's data stream (`/live`) sends."""

HEADLINE_FAILED_OVER: Final = "FAILED OVER"
HEADLINE_AT_RISK: Final = "AT RISK"
WARNING: Final = "WARNING"
HEADLINE_SENTENCES_MAX: Final = 3


_KEYS_WITH_SENTENCES: Final = (
    "headline",
    "sites",
    "verdict",
    "problems",
    "shown_problems",
    "next_step",
    "sources",
    "members",
)
_KEYS_WITH_COMMANDS: Final = frozenset({"action", "advice", "cautions", "hint"})


class StatusPageDataCache:
    """Collects the cluster state for the status web page, and caches it as JSON so that all browsers share one
    collection.
    """

    def __init__(self, operations: AdminOperationRegistry) -> None:
        self._operations = operations
        self._audit_words = events.collect_audit_words(operations)
        self._asking = trio.Lock()
        self._made = b""
        self._good_until = float("-inf")

    async def get_cluster_state_json(self) -> bytes:
        """Return the cluster state for the status web page as encoded JSON, refreshing it if the cache has expired.
        Until the next refresh the same bytes object is returned, so callers can detect new data with `is`.
        """
        async with self._asking:
            if trio.current_time() >= self._good_until:
                await self._refresh_page_data()
            return self._made

    async def _refresh_page_data(self) -> None:
        samples: list[ThroughputAndLagSample] = []

        async def ask_history() -> None:
            samples.extend(await self._operations.history.collect_cluster_samples())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask_history)
            examination = await self._operations.examiner.examine()
        past = self._collect_history_data(samples)

        def make() -> tuple[bytes, int]:
            data = build_status_page_data(examination, time.time()) | past
            return json.dumps(data, separators=(",", ":")).encode(), len(data["replicas"])

        self._made, replicas = await trio.to_thread.run_sync(make)
        pause = max(PAGE_REFRESH_SECONDS / 2, replicas / REPLICAS_PER_EXTRA_REFRESH_SECOND)
        self._good_until = trio.current_time() + min(pause, PAGE_REFRESH_SECONDS_MAX)

    def _collect_history_data(self, samples: Sequence[ThroughputAndLagSample]) -> dict[str, Any]:
        """Collect the status page's historical data: recent events, the last failover's timeline, throughput and lag
        samples, and the oldest stored and archived binlog files.
        """
        operations = self._operations
        names, archive = operations.channels.list_channel_names(), operations.channel("").archive
        audit, journal = (operations.audit.last(), operations.journal.events())
        return {
            "lately": events.merge_recent_events(audit, journal[-events.STATUS_PAGE_EVENTS_MAX :], self._audit_words),
            "failover_steps": events.failover_steps(journal),
            "history": {"step_seconds": SAMPLE_INTERVAL_SECONDS, "samples": samples},
            "logs": {name: _describe_reach(operations.channel(name).relay.state.files) for name in names},
            "archived": None if archive is None else _describe_reach(archive.list_file_rows()),
        }


def build_status_page_data(examination: HealthCheckResult, now: float) -> dict[str, Any]:
    """Convert the result of a cluster health check into the data of the status web page: headline, problems, sources,
    nodes and replicas. `now` is the current Unix time.
    """
    report, verdict = examination.report, examination.verdict
    status, archive = report["cluster_status"], report["archive"]
    assert status is not None
    urls = {each["name"]: each["adminURLs"] for each in report["cluster"]}
    # Add this node's `--admin` URL to each suggested command, so that a copied command reaches this cluster even if the
    # viewer's shell is logged in to another.
    own = urls.get(report["node"]["name"])
    options = {"admin": quote_shell_word(own[0])} if own else {}
    findings = [
        each.copy_with_connection_options(**options) for each in condense_findings_for_display(examination.findings)
    ]
    plan = choose_next_step(report, examination.findings, **options)
    rising = sorted(examination.findings, key=lambda each: get_args(Severity).index(each.severity))
    worst: dict[str, str] = {str(each.subject): each.severity for each in rising}
    sites, sources = (summarize_channels(report, examination.findings, now), receiver_status_by_channel(report))
    instances = {site["channel"]: sources[site["channel"]].get("instances") or () for site in sites}
    data = {
        "now": now,
        "headline": build_headline(verdict, sites),
        "sites": sites,
        "verdict": {"status": verdict.status, "reason": verdict.reason},
        "problems": list(map(_problem_page_data, findings)),
        "shown_problems": list(map(_problem_page_data, plan.problems)),
        "next_step": plan.next_step_as_json(),
        "sources": [
            _source_page_data(name, source, worst)
            for name, source in {"": report["source"], **report["named_sources"]}.items()
        ],
        "members": [
            {**each, "adminURLs": urls.get(each["name"], []), "severity": worst.get(each["name"])}
            for each in status["members"]
        ],
        "replicas": list(add_instance_addresses(build_replica_rows(status, worst, archive), instances)),
        "archive": archive and {"recoverable_until": archive["recoverable_until"]},
    }
    return data | {key: _shorten_texts(data[key]) for key in _KEYS_WITH_SENTENCES}


def _shorten_texts(data: object, key: str = "") -> object:
    """Return a copy with long GTID sets shortened. Only remedies keep the commands that have such a set."""
    if isinstance(data, str):
        return shorten_gtid_sets(data, whole="kingbus status --json", keeps_commands=key in _KEYS_WITH_COMMANDS)
    if isinstance(data, dict):
        return {name: _shorten_texts(each, name) for name, each in data.items()}
    return [_shorten_texts(each, key) for each in data] if isinstance(data, list | tuple) else data


def _problem_page_data(found: Finding) -> dict[str, str]:
    return found.to_json_problem() | {"cause": found.cause, "advice": found.advice}


def _source_page_data(channel: str, source: SourceStatus, worst: Mapping[str, str]) -> dict[str, Any]:
    fields = {key: source.get(key) for key in _LIVE_SOURCE_STATUS_FIELDS}
    address = fields["current_addr"] or fields["mysql_addr"]
    subject = str(Subject(SubjectKind.SOURCE, str(address), channel))
    return {"channel": channel, "severity": worst.get(subject), **fields}


class Reach(TypedDict):
    """How much binlog history is stored, for the status page: the oldest binlog file's name, the Unix time of its first
    event, and the number of files.
    """

    oldest: str
    since: int | None
    files: int


def _describe_reach(files: Sequence[FileRow]) -> Reach | None:
    """Return the oldest of a channel's stored or archived binlog files and their number, or None if there are none."""
    return Reach(oldest=files[0].served_name, since=files[0].first_time or None, files=len(files)) if files else None


class Headline(TypedDict):
    """The headline of the status web page: a large `word` in the colour of `severity`, its explaining `text`, and
    smaller `notes` below.
    """

    word: str
    severity: str
    text: str
    notes: list[str]


def build_headline(verdict: ClusterHealthVerdict, sites: Sequence[ChannelServersSummary]) -> Headline:
    """Build the status page's headline. If the cluster's health is not OK, show that. Otherwise show any recent
    failover, commits that semi-sync no longer protects, unready automatic failover, or unhealthy database server.
    """
    failovers = [_prefix_with_channel(site, text) for site in sites if (text := site["recent_failover"])]
    risks = [_prefix_with_channel(site, text) for site in sites for text in _describe_lost_failover_protection(site)]
    troubles = [_prefix_with_channel(site, text) for site in sites for text in _describe_servers_with_problems(site)]
    if verdict.status != OK or not (failovers or risks or troubles):
        return Headline(
            word=verdict.status,
            severity=verdict.status.lower(),
            text=verdict.reason,
            notes=[_join_sentences([*failovers, *risks])] if failovers or risks else [],
        )
    return Headline(
        word=HEADLINE_FAILED_OVER if failovers else HEADLINE_AT_RISK if risks else WARNING,
        severity="warning",
        text=_join_sentences([*failovers, *risks, *troubles]),
        notes=[f"The relay is {verdict.status}: {verdict.reason}."],
    )


def _describe_lost_failover_protection(site: ChannelServersSummary) -> Iterator[str]:
    # Add this sentence only for the severities `warning` and `degraded`. In worse states the headline already says that
    # commits are blocked or that the cluster has no leader.
    if site["commits"]["severity"] in {"warning", "degraded"}:
        yield "Commits are not fully protected against the loss of the source server."
    if site["successor"]["severity"] != "ok":
        yield "Automatic failover is not ready."


def _describe_servers_with_problems(site: ChannelServersSummary) -> Iterator[str]:
    troubled = [row for row in site["instances"] if row["severity"] != "ok"]
    if len(troubled) >= LISTED_NAMES_MAX:
        yield f"{len(troubled)} of {len(site['instances'])} instances have a problem."
        return
    for row in troubled:
        if row["state"] in {"up", "replicating"}:
            yield f"{row['address']} has a problem."
        elif row["state"] == "unknown":
            yield f"The state of {row['address']} is unknown."
        else:
            yield f"{row['address']} is {row['state']}."


def _prefix_with_channel(site: ChannelServersSummary, sentence: str) -> str:
    return f"Channel {site['channel']}: {sentence}" if site["channel"] else sentence


def _join_sentences(sentences: Iterable[str]) -> str:
    told = list(sentences)
    more = ["There is more below."] if len(told) > HEADLINE_SENTENCES_MAX else []
    return " ".join([*told[:HEADLINE_SENTENCES_MAX], *more])


class Row(TypedDict):
    """One row of the status page's table of replicas. `state` is `attached` (connected), `lagging`, `away`
    (disconnected), `cut off` (needs purged binlog files) or `refused`.

    `severity` is that of the replica's worst problem, or empty. `node` is present only while the replica is connected.
    """

    name: str
    uuid: str
    channel: str
    state: str
    severity: str
    seconds_until_cut_off: int | None
    instance: NotRequired[str]
    """The replica's own host:port, present only if the cluster tracks this server for failover."""
    node: NotRequired[str]
    server_id: NotRequired[int]
    lag_seconds: NotRequired[float | None]
    lag_bytes: NotRequired[int | None]
    tls: NotRequired[str | None]
    semi_sync: NotRequired[bool]
    since: str | None
    """When the replica attached, or when a disconnected replica was last seen."""


def build_replica_rows(
    status: ClusterStatusData, worst: Mapping[str, str], archive: ArchiveData | None
) -> Iterator[Row]:
    """Yield a row of the status page for each connected or disconnected replica. `worst` maps each replica, member or
    source to the severity of its worst problem.
    """
    names = ReplicaDisplayNames.from_cluster_status(status)

    def common(replica: ClusterReplicaData | SeenReplicaData, state: str) -> Any:
        name, left = names.name_of_replica(replica), replica["seconds_until_cut_off"]
        return {
            # The status page needs only a few of the replica's fields. Send all of them anyway, because scripts that
            # read the `/live` stream have always received them.
            **replica,
            "name": name,
            "state": state,
            "severity": worst.get(str(names.subject_of(replica)), ""),
            "seconds_until_cut_off": None if left is None else int(left),
        }

    for each in status["replicas"]:
        lag = each["lag_seconds"]
        yield common(each, replica_states.state_of_connected_replica(each)) | {
            "lag_seconds": None if lag is None else round(lag, 1),
            "tls": each.get("tls"),
            "since": each["connect_time"],
        }
    for gone in status["away"]:
        state = replica_states.state_of_disconnected_replica(gone, archive)
        row = common(gone, state) | {"since": gone["last_seen"]}
        if gone["is_cut_off"] and state != "cut off":
            # The replica needs binlog files that were purged, but is not shown as cut off, for example because the
            # archive serves them. Hide the countdown to the purge, which no longer applies.
            row["seconds_until_cut_off"] = None
        yield row


def add_instance_addresses(rows: Iterable[Row], instances: Mapping[str, Iterable[InstanceData]]) -> Iterator[Row]:
    """Add the key `instance` (the server's address) to each replica row that matches a database server tracked for
    failover.

    The status page's topology diagram uses it to draw that server once, instead of once as a replica and once as a
    failover candidate.
    """
    addresses = {
        (channel, each["identity"]): each["address"]
        for channel, recorded in instances.items()
        for each in recorded
        if each["identity"]
    }
    for row in rows:
        identities = row["uuid"].lower(), derive_server_identity("", row.get("server_id", 0))
        found = (addresses.get((row["channel"], each)) for each in identities)
        address = next(filter(None, found), None)
        yield {**row, "instance": address} if address else row
