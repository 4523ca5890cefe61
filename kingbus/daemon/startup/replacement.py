"""Lets a node that lost its data rejoin its cluster after an operator has run `kingbus member replace`, and deletes
what a start that came to nothing has left.

The node's configuration may name no other member, so the node waits for an existing member to connect and invite it.
Files left by a failed start before the replacement are deleted.

The files that `kingbus join` has created in the data directory are deleted if the cluster refuses the join. Otherwise
each failed attempt would leave an unused directory behind, including the large ballast file that reserves disk space.
This module must not depend on how a node runs.
"""

import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.files import folder_exists, path_exists
from kingbus.base.inputs.addresses import Address, MemberUrl
from kingbus.base.net.sockets import open_listening_socket
from kingbus.base.texts import format_shell_arguments
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.bootstrap import fetch_cluster_info_from_members, read_membership_saved_at_join
from kingbus.cluster.node.discovery import fetch_cluster_info
from kingbus.cluster.node.invitation import INVITATION_INTERVAL_SECONDS, InvitationListener
from kingbus.cluster.storage.crash_scan import has_seen_no_election
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.files import LocalFileSystem
from kingbus.cluster.storage.layout import (
    CLUSTER_KEY_FILE,
    FILES_CREATED_AS_MEMBER,
    FILES_CREATED_BEFORE_JOINING,
    GUARD_DIRECTORY,
    LOST_LOG_MARKER_FILE,
    UNCONFIRMED_EMPTY_LOG_FILE,
)
from kingbus.daemon.config import Config
from kingbus.daemon.startup.listed_join import joins_by_itself
from kingbus.daemon.tls.peer_tls import PeerTlsConnector

_log = log.get_logger("daemon")

PEER_CONNECT_WAIT_SECONDS: Final = 3.0
"""How long a node with an empty data directory waits for an existing member to connect to it, before the node founds a
new cluster.

This leaves time for a member whose previous connection attempt must first time out.
"""
LOOPBACK_PEER_CONNECT_WAIT_SECONDS: Final = 1.2 * INVITATION_INTERVAL_SECONDS
"""How long a node with an empty data directory and a loopback address waits for an existing member to connect. The wait
is short because failed connection attempts on loopback need no timeout.
"""
INVITATION_WAIT_SECONDS: Final = 5.0
"""How long a node waits for the invitation once somebody has connected to it."""


def invitation_listen_seconds(listens: Address) -> float:
    return LOOPBACK_PEER_CONNECT_WAIT_SECONDS if listens.is_loopback else PEER_CONNECT_WAIT_SECONDS


async def wait_for_cluster_invitation(config: Config, listens: Address) -> Config | None:
    """After a refused `kingbus join`, listen briefly for a cluster that already has this node as a member.

    Return the configuration for joining that cluster, or None if none sends an invitation.
    """
    waiting = trio.CancelScope()
    visitors = InvitationListener(config.name, PeerTlsConnector(None), invited=lambda *_: waiting.cancel())
    with open_listening_socket(listens, what="peer-url") as opened:
        with trio.move_on_after(invitation_listen_seconds(listens)) as nobody:
            await opened.wait_for_client()
        if nobody.cancelled_caught:
            return None
        async with opened.listener() as listener:
            with waiting, trio.move_on_after(INVITATION_WAIT_SECONDS):
                await visitors.serve(listener)
    found = visitors.invitation
    if found is None:
        return None
    _log.info("a cluster has this node as a member", told_by=found.sender_url)
    update = {"initial_cluster": found.members, "initial_cluster_state": "existing"}
    if listens.is_wildcard:
        return config.model_copy(update={**update, "peer_url": MemberUrl.parse(found.peer_url)})
    return config.model_copy(update=update)


async def has_only_failed_start_files(config: Config, directory: DataDirectory, runner: BlockingCallRunner) -> bool:
    """Return whether the data directory may be emptied automatically, because it holds only leftovers of a failed start
    and `kingbus member replace` has since replaced that member.

    Return False if the member ever really ran with this directory, since only an operator may delete real data.
    """
    identity = directory.identity
    if identity is None or identity.name != config.name:
        return False
    is_marked = path_exists(directory.path / LOST_LOG_MARKER_FILE)
    if not is_marked and await runner(lambda: directory.has_log):
        return False
    known = [*config.initial_members]
    known += [(each.name, each.peer_urls) for each in await runner(read_membership_saved_at_join, directory) or ()]
    others = {url for name, urls in known if name != config.name for url in urls}
    ask = partial(fetch_cluster_info, name=config.name, dial=PeerTlsConnector(None).dial)
    return any(
        answer.cluster.cluster_id == identity.cluster_id
        and identity.member_id in answer.cluster.removed
        and answer.cluster.named(config.name) is not None
        for answer in (await fetch_cluster_info_from_members(sorted(others), ask)).values()
    )


def is_unconfirmed_founding(directory: DataDirectory) -> bool:
    """Return whether a version up to 0.6.0 began this log without asking anybody, and never voted or stored more.

    Such a directory is as good as empty, and its node may have lost its data. Blocks.
    """
    return path_exists(directory.path / UNCONFIRMED_EMPTY_LOG_FILE) and has_seen_no_election(directory.log_path)


def delete_member_files(config: Config, directory: DataDirectory) -> None:
    """Delete a former member's files from the data directory, so that the node can join again. Blocks.

    Only files that kingbus itself creates are deleted, and a configured `cluster-key-file` is kept.
    """
    try:
        for name in FILES_CREATED_AS_MEMBER:
            path = directory.path / name
            if name == CLUSTER_KEY_FILE and _is_same_file(path, config.cluster_key_file):
                continue
            if folder_exists(path):
                shutil.rmtree(path)
            else:
                path.unlink(missing_ok=True)
            LocalFileSystem().sync_directory(directory.path)
    except OSError as error:
        raise StorageError(f"cannot empty {directory.path}: {error}") from error


def _is_same_file(path: Path, other: Path | None) -> bool:
    return other is not None and path.resolve() == other.resolve()


def prepare_directory_cleanup(path: Path) -> Callable[[], None]:
    """Return a cleanup function for a refused `kingbus join`, which deletes the files and directories that the attempt
    created under `path`.

    Call this before opening the data directory: it notes which files already exist, and the cleanup keeps those.
    """
    missing = [each for each in (path, *path.parents) if not path_exists(each)]
    made = [path / name for name in FILES_CREATED_BEFORE_JOINING if not path_exists(path / name)]

    def clean_up() -> None:
        for each in made:
            if folder_exists(each):
                shutil.rmtree(each, ignore_errors=True)
            else:
                each.unlink(missing_ok=True)
        with suppress(OSError):  # Keep a directory that is not empty, for which `rmdir` fails.
            for directory in missing:
                directory.rmdir()

    return clean_up


def rejoin_instructions(config: Config) -> str:
    """Return the instructions for bringing back the node of a removed or replaced member."""
    if joins_by_itself(config):
        return (
            "If this node is to be a member again, give it its configuration file anew: in Kubernetes, delete its pod; "
            "elsewhere, touch the file and start the node. It then deletes its old data, and joins by itself"
        )
    address = config.peer_url.address
    url = "" if address.is_wildcard else str(config.peer_url)
    then = f"empty {config.data_dir} and start it again"
    labels = address.host.split(".")
    if "KUBERNETES_SERVICE_HOST" in os.environ and labels[3:4] == ["svc"]:
        # On Kubernetes, advise deleting the pod's volume instead of emptying the data directory, because nobody can
        # delete files in a pod that does not start. The resource names match conf/kubernetes.yaml.
        pod, _, namespace = labels[:3]
        then = f"give it an empty volume: kubectl -n {namespace} delete pvc/data-{pod} pod/{pod}"
        if any((config.data_dir / GUARD_DIRECTORY).glob("*")):
            copy = f"kubectl -n {namespace} cp -c guard {pod}:/var/lib/kingbus guard-{pod}"
            then = f"copy the files that its guard has saved, with `{copy}`, and {then}"
    command = f"kingbus member replace {format_shell_arguments(config.name, peer_url=url)}"
    return (
        f"To bring this node back into the cluster, run `{command}` at another member, unless "
        f"that was done; then {then}"
    )
