"""Connects to a site's nodes with the CA of the site's folder, before any login is stored."""

import socket
from collections.abc import Collection
from contextlib import ExitStack
from http import HTTPStatus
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
from kingbus.archive.errors import ArchiveObjectConflictError
from kingbus.inputs.addresses import Address
from kingbus.procedures.setup.site import Node, SetupError, Site
from kingbus.security.secrets import Secret

ANSWER_SECONDS_MAX: Final = 3.0
NODE_HINT: Final = (
    "run `kingbus setup install` on every node's machine, look at `journalctl -u kingbus` there, "
    "and open the ports 9590, 9595, 3390 and 2728"
)


class NotYetError(SetupError):
    """An obstacle that may pass within seconds, such as a node that is still starting."""


class SiteNodes:
    """A `ClusterConnection` to the nodes that the site names. `stack` closes its clients."""

    def __init__(self, stack: ExitStack, site: Site, ca: Path, tls: ClientTls, token: Secret) -> None:
        self._ca = ca
        self._clients = {
            node: stack.enter_context(AdminClient(node.admin_url, token=token, tls=tls, hint=NODE_HINT))
            for node in site.nodes
        }
        self.api = self._clients[site.nodes[0]]
        self.hint = NODE_HINT
        """What to do about the nodes that `find_silent` has last named."""

    def switch_member(self) -> bool:
        return len(self._ask_all()) < len(self._clients)

    def find_silent(self) -> list[str]:
        """Say which nodes do not answer. Raises NotYetError if none does."""
        errors = self._ask_all()
        texts = [f"node {node.name}: {error}" for node, error in errors.items()]
        self.hint = hint = _advise(errors.values())
        if len(errors) < len(self._clients):
            return texts
        if all(isinstance(each, UntrustedError) for each in errors.values()):
            hint = (
                "the nodes must come from this folder's bundles, and reach each other at port "
                f"9590. After a rotation of the CA, run: kingbus ca show > {self._ca}"
            )
        elif all(each.status == HTTPStatus.UNAUTHORIZED for each in errors.values()):
            hint = "if the first administrator's password was changed, give --token-file"
        raise NotYetError("; ".join(texts), hint=hint)

    def find_closed_ports(self) -> list[str]:
        """Ask every node which peers it cannot reach, and which do not listen for replicas."""
        found = {}
        peers = {each["name"]: ", ".join(each["peerURLs"]) for each in self.api.get_cluster()}
        for node, client in self._clients.items():
            for each in client.get_cluster_status()["members"]:
                name = each["name"]
                if each["problem"] or not each["isUp"]:
                    found[name] = f"node {node.name} cannot reach {peers.get(name, name)}"
                elif not each["listener"]:
                    found[name] = f"node {name} does not listen for replicas (`kingbus server start`)"
        return list(found.values())

    def find_foreign_archive(self) -> str:
        """Return the archive's location if another cluster has written there. The relay must never have pulled."""
        # Only the leader notices a cluster that has left its list of backups, but no binlog file.
        for client in self._clients.values():
            found = client.get_archive()
            if found and (
                found["files"] or found["recoverable_gtid_set"] or ArchiveObjectConflictError.hint in found["error"]
            ):
                return found["target"]
        return ""

    def _ask_all(self) -> dict[Node, AdminApiError]:
        """Point `api` at the first node that has a leader, and return the errors of the others."""
        errors = {}
        for node, client in self._clients.items():
            try:
                raise_if_waiting(status := client.get_status(seconds=ANSWER_SECONDS_MAX))
                if not status["leader"]:
                    errors[node] = AdminApiError(f"{node.peer} is in touch with no leader")
            except AdminApiError as error:
                errors[node] = error
        self.api = next((c for node, c in self._clients.items() if node not in errors), self.api)
        return errors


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
