"""How the archive joins a node.

Its routes and the list of backups exist at every node. The other modules are imported only if an archive is configured.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

import trio

from kingbus.admin.service.additions import Additions
from kingbus.archive.node.backups import BackupOperations
from kingbus.archive.node.routes import ArchiveOperations
from kingbus.base.feature_problems import register_problems
from kingbus.cluster.node.admission import Admission
from kingbus.daemon.features import Feature, Join, Node
from kingbus.daemon.startup.options import NodeOptions

if TYPE_CHECKING:
    from kingbus.archive.node.checks import ArchiveVerifier


def register() -> Feature:
    register_problems("kingbus.archive.problems")
    return Feature(watch_founding=_watch_founding, prepare=_prepare, join=_add_operations)


async def _watch_founding(options: NodeOptions, admission: Admission, *, task_status: trio.TaskStatus[None]) -> None:
    if options.config.archive is None:
        return task_status.started()
    from kingbus.archive.node.start_check import watch_archive

    return await watch_archive(options, admission, task_status=task_status)


def _prepare(options: NodeOptions) -> Join:
    if options.config.archive is None:
        return _add_operations
    from kingbus.archive.node.wiring import ArchiveComponents, create_archive_store

    build = partial(ArchiveComponents, create_archive_store(options), options.config)

    def join(node: Node, add: Additions) -> None:
        archive = build(node, add)
        _add_operations(node, add, archive.checks, archive.backups.sync_list_after_change)

    return join


def _add_operations(
    node: Node,
    add: Additions,
    checks: ArchiveVerifier | None = None,
    backups_changed: Callable[[], Awaitable[str]] | None = None,
) -> None:
    routes = ArchiveOperations(channel=node.api.channel, checks=checks, attempt=node.api.forwarding.try_forward_once)
    backups = BackupOperations(node=node.raft, relays=node.relays, checks=checks, backups_changed=backups_changed)
    add.subjects += [backups, routes]
    add.status.read_archive = routes.status
    add.status.member_problems = routes.upload_problems
