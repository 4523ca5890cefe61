"""Asks this machine's node what `setup install` must know before and after a restart.

Machines that install at the same time take turns. A *claim* to the turn is a join token whose secret nobody has. That
is the one record in the log that expires by itself.

A removed member's data is set aside, so that its machine can be added again. The files stay inside the data directory,
which may be a volume of its own.
"""

import hashlib
import itertools
import os
import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import cache, cached_property
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from kingbus import __version__
from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.admin.api.client_tls import ClientTls
from kingbus.admin.api.codes import CATCHING_UP
from kingbus.admin.api.token_text import id_of
from kingbus.admin.health.source_effects import find_refused_login_problem
from kingbus.admin.health.stoppable import (
    MemberUpgradeState,
    build_upgrade_table_rows,
    describe_member,
    mark_lagging_members,
)
from kingbus.base.api_types import SyncerStatusData
from kingbus.base.files import make_directory_durably, path_exists, sync_directory
from kingbus.base.security.secrets import Secret
from kingbus.cluster.node.lag import CAUGHT_UP_LAG_THRESHOLD_SECONDS
from kingbus.cluster.storage.directory import NodeIdentity, read_identity_file
from kingbus.cluster.storage.files import LocalFileSystem
from kingbus.cluster.storage.layout import FILES_CREATED_AS_MEMBER, IDENTITY_FILE, LOCK_FILE, NODE_REMOVED_MARKER_FILE
from kingbus.daemon.config import Config
from kingbus.relay.state.instances import ROLE_REPLICA
from kingbus.relay.state.promotion import OPEN
from kingbus.setup.folder.site import Node

_ANSWER_SECONDS_MAX: Final = 5.0
_CATCH_UP_SECONDS_MAX: Final = 3600
_CLAIM_PREFIX: Final = "0000"
CLAIM_SECONDS: Final = 90
"""Covers the check and the node's stop. From then on the others see that the node is missing."""
POLL_SECONDS: Final = 0.5
_EVIDENCE: Final = (IDENTITY_FILE, NODE_REMOVED_MARKER_FILE)
"""Moved last, so that a repetition finishes an interrupted move."""


class OwnNode:
    """The node of `config`, asked with the first of `tokens` that it accepts. `stack` closes the clients."""

    def __init__(
        self, stack: ExitStack, config: Config, tls: Callable[[], ClientTls], tokens: Sequence[Secret]
    ) -> None:
        self._stack, self._config, self._tls, self._tokens = stack, config, cache(tls), tokens
        self._claim = id_of(_CLAIM_PREFIX + hashlib.sha256(config.name.encode()).hexdigest())
        self._has_claimed = False

    @property
    def identity(self) -> NodeIdentity | None:
        """None until the node has founded or joined a cluster."""
        return read_identity_file(self._config.data_dir)

    def was_removed(self) -> bool:
        """Ask the leader about a member that was down at its removal, and cannot know of it."""
        if (identity := self.identity) is None or self._has_leader():
            return False
        with suppress(AdminApiError):
            if leader := self._find_leader(identity):
                leader.get_ready(seconds=_ANSWER_SECONDS_MAX)
                return all(int(each["Id"], 16) != identity.member_id for each in leader.get_cluster())
        return False

    def waits_for_majority(self) -> bool:
        """Return whether the node answers, and neither it nor any other member that it lists has a leader."""
        with suppress(AdminApiError):
            if (identity := self.identity) and not self._public.get_health(seconds=_ANSWER_SECONDS_MAX)["leader"]:
                return self._find_leader(identity) is None
        return False

    def is_turn_taken(self) -> bool:
        """Return whether another machine is restarting its node. Raises AdminApiError."""
        return bool(self._list_claims().keys() - {self._claim})

    def claim_turn(self) -> bool:
        """Return whether this machine has the only claim. Raises AdminApiError."""
        own, self._has_claimed = self._claim, True
        digest = (own + secrets.token_hex(32))[:64]
        stored = self._api.post_tokens({"secret_hash": digest, "ttl": CLAIM_SECONDS, "learner": True})
        # Once this node has applied its own claim, it has applied all earlier ones.
        deadline = time.monotonic() + _ANSWER_SECONDS_MAX
        while (claims := self._list_claims()).get(own) != stored["expires"] and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        return claims == {own: stored["expires"]}

    def release_turn(self) -> None:
        """Withdraw this machine's claim, also that of a command that was killed."""
        with suppress(AdminApiError):
            if self._has_claimed or (self._has_leader() and self._claim in self._list_claims()):
                self._api.delete_tokens({"id": self._claim}, seconds=_ANSWER_SECONDS_MAX)
        self._has_claimed = False

    def find_obstacle(self) -> str:
        """Say why the cluster cannot spare the node now, or return "". Raises AdminApiError."""
        if not self._api.get_status(seconds=_ANSWER_SECONDS_MAX)["leader"]:
            return "there is no leader"
        before = self._read_members()
        time.sleep(CAUGHT_UP_LAG_THRESHOLD_SECONDS)
        members, sources = mark_lagging_members(before, self._read_members()), self._read_sources()
        rows = build_upgrade_table_rows(members, can_reconnect=not any(map(find_refused_login_problem, sources)))
        reasons: dict[str, str] = {row["name"]: row["reason"] for row in rows}
        return reasons.get(self._config.name) or _describe_promotion(sources)

    def hand_over(self) -> None:
        """Let an upgraded voter lead, if there is one. A stop may choose a voter that must soon hand over again."""
        with suppress(AdminApiError):
            members = self._read_members() if self._has_leader() else []
            if not any(each.role == "leader" and each.name == self._config.name for each in members):
                return
            current = [each for each in members if each.applied_index is not None and not each.behind_seconds]
            for member in [each for each in current if (each.role, each.version) == ("voter", __version__)][:1]:
                self._api.post_leader_transfer({"name": member.name}, seconds=_ANSWER_SECONDS_MAX)

    def find_promotion(self) -> str:
        """Describe a promotion that a guard's stop could call off. A guard that cannot ask has none under way."""
        with suppress(AdminApiError):
            if self._has_leader():
                return _describe_promotion(self._read_sources())
        return ""

    def misses_guard(self, name: str) -> bool:
        """Return whether the cluster is known to have guards, and has not heard from this one."""
        with suppress(AdminApiError):
            reports = [each for source in self._read_sources() if (each := source.get("failover"))]
            return any(each["is_guarded"] for each in reports) and not any(name in each["guards"] for each in reports)
        return False

    def list_guarded_servers(self) -> list[str]:
        """List the servers that guards would reopen after a restart, or none if that is unknown."""
        with suppress(AdminApiError):
            if self.identity is not None and self._has_leader():
                sources = self._read_sources()
                guarded = [
                    e for e in sources if e["semi_sync"] and (ready := e.get("failover")) and ready["is_guarded"]
                ]
                rows = (row for each in guarded for row in each["instances"])
                return [row["address"] for row in rows if row["may_promote"] or row["role"] != ROLE_REPLICA]
        return []

    def wait_until_caught_up(self, patience: float, report: Callable[[str], None]) -> str:
        """Return "", or why the node is not ready. It has `patience` seconds for anything but catching up."""
        began = progressed = reported = time.monotonic()
        while True:
            try:
                self._public.get_ready(seconds=_ANSWER_SECONDS_MAX)
            except AdminApiError as error:
                now = time.monotonic()
                if error.code == CATCHING_UP:
                    progressed = now
                if now > min(progressed + patience, began + _CATCH_UP_SECONDS_MAX):
                    return str(error)
                if now > reported + patience:
                    reported = now
                    report(f"waiting: {error}")
                time.sleep(POLL_SECONDS)
            else:
                return ""

    @cached_property
    def _public(self) -> AdminClient:
        return self._stack.enter_context(AdminClient(str(self._config.admin_url), tls=self._tls()))

    @cached_property
    def _api(self) -> AdminClient:
        return self._log_in(self._public.url)

    def _log_in(self, url: str) -> AdminClient:
        for token in self._tokens:
            with ExitStack() as trial:
                api = trial.enter_context(AdminClient(url, token=token, tls=self._tls()))
                try:
                    api.get_status(seconds=_ANSWER_SECONDS_MAX)
                except AdminApiError as error:
                    if error.status != HTTPStatus.UNAUTHORIZED:
                        raise
                else:
                    self._stack.push(trial.pop_all())
                    return api
        raise AdminApiError(f"{url} accepts no login of this machine", status=HTTPStatus.UNAUTHORIZED)

    def _find_leader(self, identity: NodeIdentity) -> AdminClient | None:
        for name, urls in self._config.initial_members:
            with suppress(AdminApiError):
                api = self._log_in(Node(name=name, host=urlsplit(urls[0]).hostname or "").admin_url)
                status = api.get_status(seconds=_ANSWER_SECONDS_MAX)
                if status["leader"] == status["id"] and int(status["cluster_id"], 16) == identity.cluster_id:
                    return api
        return None

    def _has_leader(self) -> bool:
        with suppress(AdminApiError):
            return bool(self._public.get_health(seconds=_ANSWER_SECONDS_MAX)["leader"])
        return False

    def _list_claims(self) -> dict[str, str | None]:
        tokens = [each for each in self._api.get_tokens(seconds=_ANSWER_SECONDS_MAX) if each["state"] == "open"]
        return {each["id"]: each["expires"] for each in tokens if each["id"].startswith(_CLAIM_PREFIX)}

    def _read_members(self) -> list[MemberUpgradeState]:
        statuses = {each["Id"]: each for each in self._api.get_cluster_status()["members"]}
        return [describe_member(each, statuses.get(each["Id"])) for each in self._api.get_cluster()]

    def _read_sources(self) -> list[SyncerStatusData]:
        channels = {"", *(each["name"] for each in self._api.get_channels())}
        return [self._api.get_binlog_syncer_status(channel=name) for name in sorted(channels)]


def _describe_promotion(sources: Sequence[SyncerStatusData]) -> str:
    for source in sources:
        if (promotion := source.get("promotion")) and promotion["state"] in OPEN:
            return f"the promotion of {promotion['candidate']} is under way"
    return ""


def is_marked_removed(data: Path) -> bool:
    return path_exists(data / NODE_REMOVED_MARKER_FILE)


def set_aside(data: Path) -> Path:
    """Return the folder that then has the member's files. Raises DirectoryInUseError or OSError."""
    names = [name for name in FILES_CREATED_AS_MEMBER if name not in _EVIDENCE] + list(_EVIDENCE)
    names = [name for name in names if path_exists(data / name)]
    folders = (data / f"removed-{number}" for number in itertools.count(1))
    aside = next(each for each in folders if not any(path_exists(each / name) for name in names))
    files, owner = LocalFileSystem(), data.stat()
    lock = files.lock(data / LOCK_FILE)
    try:
        make_directory_durably(aside, mode=0o700)
        for path in (aside, data / LOCK_FILE):
            os.chown(path, owner.st_uid, -1, follow_symlinks=False)
        for name in names:
            (data / name).rename(aside / name)
            sync_directory(aside)
            sync_directory(data)
    finally:
        files.unlock(lock)
    return aside
