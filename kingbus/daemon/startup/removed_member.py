"""Lets the node of a removed member start afresh, if it has `apply-changes` and has got its file anew.

A removed node is restarted with the file that it had, and must stay out. Once the cluster is to grow again, it gets a
file with the very same text. So the node remembers when its file was put in place. For a symbolic link that is the
link's own time: a kubelet makes the link once for each pod, and changes only what is behind it.
"""

import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.bootstrap import fetch_cluster_info_from_members
from kingbus.cluster.node.discovery import ClusterInfoReply, fetch_cluster_info
from kingbus.cluster.storage.directory import DataDirectory, NodeIdentity
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.layout import CONFIG_TIME_FILE
from kingbus.daemon.startup.listed_join import dial_members, joins_by_itself
from kingbus.daemon.startup.options import NodeOptions, StartRefusedError
from kingbus.daemon.startup.replacement import delete_member_files
from kingbus.transport.hello import logs_differ

_log = log.get_logger("daemon")

LEADER_WAIT_SECONDS_MAX: Final = 30.0
_POLL_SECONDS: Final = 1.0


def _read_file_time(options: NodeOptions) -> bytes | None:
    if options.config_file is None or not joins_by_itself(options.config):
        return None
    try:
        return f"{os.lstat(options.config_file).st_mtime_ns}\n".encode()
    except OSError:
        return None


def has_new_file(options: NodeOptions) -> bool:
    """Return whether the node joins by itself, and has never been a member with its present file. Blocks."""
    present = _read_file_time(options)
    try:
        return present not in {None, (options.config.data_dir / CONFIG_TIME_FILE).read_bytes()}
    except OSError:
        return present is not None


def remember_file(options: NodeOptions, directory: DataDirectory) -> None:
    """Record that the node has been a member with its present file. Blocks."""
    if has_new_file(options) and (present := _read_file_time(options)) is not None:
        with suppress(StorageError):  # A full disk has its own report.
            directory.write_file(CONFIG_TIME_FILE, present)


async def remember_file_once_member(
    options: NodeOptions, directory: DataDirectory, is_member: Callable[[], bool], runner: BlockingCallRunner
) -> None:
    """Call `remember_file` once a leader has answered, because the member may be removed while its node is down."""
    if joins_by_itself(options.config):
        while not is_member():  # noqa: ASYNC110  # the first answer causes no event
            await trio.sleep(_POLL_SECONDS)
        await runner(remember_file, options, directory)
    await trio.sleep_forever()


def may_discard(identity: NodeIdentity | None, answers: Iterable[ClusterInfoReply]) -> bool:
    """Tell whether the member's own cluster works without it. Raises StartRefusedError if another one has its place.

    Only a removal by a majority shows that the others have all that this member has acknowledged. A cluster from
    `storage recover` lists the lost voters as removed too, and may lack their last commits.
    """
    working = [each for each in answers if each.has_leader and each.is_current]
    if identity is None:
        return bool(working)
    if any(
        each.cluster.cluster_id != identity.cluster_id or logs_differ(each.log_id, identity.log_id) for each in working
    ):
        raise StartRefusedError(
            f"{identity.name} keeps its old data, because the running cluster was recovered, restored or founded anew "
            "since, and may lack transactions that only this data directory has",
            hint="Keep a copy if you may need them. Then empty the directory, and this node joins by itself. In "
            "Kubernetes, delete its claim and its pod.",
        )
    return any(identity.member_id not in each.cluster for each in working)


async def discard_removed_member(options: NodeOptions, runner: BlockingCallRunner) -> None:
    """Empty the directory once a leader shows that the cluster does without it. Raises StartRefusedError otherwise."""
    config = options.config
    assert config.cluster_key_file is not None
    keys = await runner(ClusterKeyring.load, config.cluster_key_file)
    dial = dial_members(config, keys)
    urls = [url for name, each in config.initial_members if name != config.name for url in each]
    ask = partial(fetch_cluster_info, name=config.name, dial=dial)
    with await runner(DataDirectory.open_existing, config.data_dir) as directory:
        deadline = trio.current_time() + LEADER_WAIT_SECONDS_MAX
        while True:
            answers = (await fetch_cluster_info_from_members(urls, ask)).values()
            if may_discard(directory.identity, [each for each in answers if each.key_id in keys.key_ids]):
                break
            if trio.current_time() >= deadline:
                raise StartRefusedError(
                    f"{config.name} was removed from the cluster, and keeps its old data, because no member of "
                    "initial-cluster answers that has a leader and this cluster key",
                    hint="Start the other members, and then this node, which joins by itself.",
                )
            await trio.sleep(_POLL_SECONDS)
        await runner(delete_member_files, config, directory)
    _log.warning("deleted the data of a removed member, because its new configuration file lists this node again")
