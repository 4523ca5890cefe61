"""Connects to a site's nodes with the CA of the site's folder, before any login is stored."""

import socket
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from http import HTTPStatus
from itertools import chain
from pathlib import Path
from typing import Final

from kingbus.admin.api.client import (
    AdminApiError,
    AdminClient,
    NodeWaitingError,
    NoReplyError,
    UntrustedError,
    raise_if_waiting,
)
from kingbus.admin.api.client_tls import ClientTls
from kingbus.base.errors import NOTHING_CHANGED, KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.security.secrets import Secret
from kingbus.failover.adoption.checks import TemporaryObstacleError
from kingbus.setup.folder.site import Node, SetupError, Site

ANSWER_SECONDS_MAX: Final = 3.0
SETTLE_SECONDS_MAX: Final = 15.0
"""How long nodes that have just been installed, or a failover, may delay the plan."""
NODE_HINT: Final = (
    "run `kingbus setup install` on every node's machine, look at `journalctl -u kingbus` there, "
    "and open the ports 9590, 9595, 3390 and 2728"
)


class NotYetError(SetupError):
    """An obstacle that may pass within seconds, such as a node that is still starting."""


def read_patiently[T](nodes: SiteNodes, read: Callable[[bool], T | None]) -> T:
    """Repeat `read` while it returns None, or meets an obstacle that may pass. Its argument marks the last try."""
    deadline = time.monotonic() + SETTLE_SECONDS_MAX
    while True:
        try:
            if (found := read(time.monotonic() > deadline)) is not None:
                return found
        except KingbusError as error:
            if not may_pass(nodes, error) or time.monotonic() > deadline:
                raise
        time.sleep(2)


@contextmanager
def changing_nothing() -> Iterator[None]:
    try:
        yield
    except KingbusError as error:
        raise SetupError(error.without_outcome(), hint=error.hint).with_outcome(NOTHING_CHANGED) from error


def may_pass(nodes: SiteNodes, error: KingbusError) -> bool:
    if isinstance(error, AdminApiError):
        return error.prepare_retry(nodes.switch_member)
    return isinstance(error, NotYetError | TemporaryObstacleError)


class SiteNodes:
    """A `ClusterConnection` to the site's nodes. `stack` closes its clients.

    It logs in with the first of `tokens` that the cluster accepts. `others` are admin URLs to try if no node of the
    folder answers, as when all of them are new or retired.
    """

    def __init__(
        self,
        stack: ExitStack,
        site: Site,
        ca: Path,
        tls: ClientTls,
        tokens: Sequence[Secret],
        others: Sequence[str] = (),
    ) -> None:
        self._stack, self._site, self._ca, self._tls, self._others = stack, site, ca, tls, others
        self.token, *self._spare_tokens = dict.fromkeys(tokens)
        self._clients: dict[str, AdminClient] = {}
        self.api = self.client(site.nodes[0])
        self.hint = NODE_HINT
        """What to do about the nodes that `find_silent` has last named."""
        self.errors: dict[Node, AdminApiError] = {}
        """Why each of those nodes is of no use."""
        self.on_new_token: Callable[[], object] = lambda: None

    def client(self, node: Node) -> AdminClient:
        return self._client_at(node.admin_url)

    def use_token(self, token: Secret) -> None:
        self.token, self._clients = token, {}
        self.api = self._client_at(self.api.url)
        self.on_new_token()

    def accepts(self, token: Secret) -> bool:
        """Tell whether the cluster lets this login in. Raises AdminApiError if that is unknown."""
        with AdminClient(self.api.url, token=token, tls=self._tls) as client:
            try:
                client.get_status()
            except AdminApiError as error:
                if error.status != HTTPStatus.UNAUTHORIZED:
                    raise
                return False
        return True

    def switch_member(self) -> bool:
        """Point `api` at the first node that has a leader, and note the errors of the others."""
        self.errors = {node: error for node in self._site.nodes if (error := self._ask(node.admin_url))}
        # A new node may still be far behind.
        nodes = sorted(self._site.nodes, key=lambda each: each.name in self._site.changes.new_nodes)
        others = (url for url in self._others if all(url != e.admin_url for e in nodes) and not self._ask(url))
        url = next(chain((each.admin_url for each in nodes if each not in self.errors), others), "")
        self.api = self._client_at(url or self.api.url)
        return bool(url)

    def find_silent(self) -> list[str]:
        """Say which nodes do not answer. Raises NotYetError if none does."""
        is_reached, errors = self.switch_member(), self.errors
        texts = [f"node {node.name}: {error}" for node, error in errors.items()]
        self.hint = hint = _advise(errors.values())
        if is_reached:
            return texts
        if all(isinstance(each, UntrustedError) for each in errors.values()):
            hint = (
                "the nodes must come from this folder's bundles, and reach each other at port "
                f"9590. After a rotation of the CA, run: kingbus ca show > {self._ca}"
            )
        elif any(each.status == HTTPStatus.UNAUTHORIZED for each in errors.values()):
            hint = (
                "this copy of the folder may be outdated, so use the current one. If the first administrator's "
                "password was changed, give --token-file. If you know no login, give it a copy of a machine's "
                "/etc/kingbus-guard/token, and make new secrets"
            )
        raise NotYetError("; ".join(texts), hint=hint)

    def find_closed_ports(self) -> list[str]:
        """Ask every node which peers it cannot reach, and which do not listen for replicas."""
        found = {}
        peers = {each["name"]: ", ".join(each["peerURLs"]) for each in self.api.get_cluster()}
        for node in self._site.nodes:
            for each in self.client(node).get_cluster_status()["members"]:
                name = each["name"]
                if each["problem"] or not each["isUp"]:
                    found[name] = f"node {node.name} cannot reach {peers.get(name, name)}"
                elif not each["listener"]:
                    found[name] = f"node {name} does not listen for replicas (`kingbus server start`)"
        return list(found.values())

    def find_foreign_archive(self) -> str:
        """Return the archive's location if another cluster has written there. The relay must never have pulled."""
        # Only the leader notices a cluster that has left its list of backups, but no binlog file.
        for node in self._site.nodes:
            found = self.client(node).get_archive()
            if found and (found["files"] or found["recoverable_gtid_set"] or found.get("has_conflict")):
                return found["target"]
        return ""

    def _client_at(self, url: str) -> AdminClient:
        if url not in self._clients:
            self._clients[url] = self._stack.enter_context(
                AdminClient(url, token=self.token, tls=self._tls, hint=NODE_HINT)
            )
        return self._clients[url]

    def _ask(self, url: str) -> AdminApiError | None:
        try:
            raise_if_waiting(status := self._client_at(url).get_status(seconds=ANSWER_SECONDS_MAX))
        except AdminApiError as error:
            return self._ask(url) if error.status == HTTPStatus.UNAUTHORIZED and self._find_token(url) else error
        self._spare_tokens = []
        return None if status["leader"] else AdminApiError("it is in touch with no leader")

    def _find_token(self, url: str) -> bool:
        self.api = self._client_at(url)
        with suppress(AdminApiError):
            for token in filter(self.accepts, self._spare_tokens):
                self._spare_tokens.remove(token)
                self.use_token(token)
                return True
        return False


def _advise(errors: Collection[AdminApiError]) -> str:
    """Prefer the advice of waiting nodes, which know why they wait."""
    hints = [each.hint for each in errors if isinstance(each, NodeWaitingError)]
    if hints and any(isinstance(each, NoReplyError) for each in errors):
        hints.append(f"For the nodes that do not answer: {NODE_HINT}")
    return ". ".join(dict.fromkeys(hints)) or NODE_HINT


def is_open(address: Address) -> bool:
    try:
        socket.create_connection((address.host, address.port), ANSWER_SECONDS_MAX).close()
    except OSError:
        return False
    return True
