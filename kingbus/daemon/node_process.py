"""One node's tree of tasks, and the order in which they start and stop. `wiring` builds them.

    the node's nursery                  a failure here ends the process with exit code 1
     |- node.run                        Raft; returns when this member was removed
     |- node.lag.run                    finds out whether this member has caught up
     |- transport.run, transport.serve  connections to the peers, and from them
     |- transport.raise_if_clone        ends a process that is not the one at the member's address
     |- channels.run                    receiver and listener of each channel, see `channels`
     |- purger.run                      keeps the log within its reserve
     |- room                            waits for space on a full disk, and transfers leadership
     |- admin, metrics                  HTTP; an error in a request ends that request only
     '- side tasks                      a failure here is a problem and a restart, see `side_tasks`
         |- reconcile                   cluster key, certificate, attributes, channels, recoveries
         |- reloading                   SIGHUP: reads password files again
         '- those of `_restartable_tasks_by_name`      packer, span noter, archiver, journal and
         others
    signals                             outside the nursery: SIGTERM and SIGINT begin the stop
    readiness                           outside the nursery: informs the service manager

Start: bind the addresses; open the node, as `startup.start` says; build the objects and load the cluster key; run the
tasks; write one `ready` line to stderr. The addresses are bound before anything is written, so a port in use changes
nothing. The peer port listens only while it is served: otherwise peers must be refused immediately instead of waiting.

Stop, within 10 s: (1) transfer leadership, if this node leads, and send replicas to other nodes; (2) close the
listeners and their dumps; (3) let pending HTTP replies end; (4) cancel receiver, node and transport; (5) close log,
database and directory, which `process` does because it opened them. A node that reopens (see `reopening`) stops and
starts in the same way, but keeps its addresses.
"""

import gc
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

import trio

from kingbus.admin.status.cluster_status import EXIT_REPORT_RPC_METHOD, EXIT_REPORT_SECONDS_MAX
from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.net.sockets import start_listening
from kingbus.base.tasks import race, run_for_each
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.invitation import invite_disconnected_members
from kingbus.cluster.node.status import Removed
from kingbus.cluster.storage.errors import DamagedDatabaseError
from kingbus.daemon.reopening import NodeReopenController
from kingbus.daemon.side_tasks import run_reconcile_loop
from kingbus.daemon.startup.options import NodeOptions
from kingbus.daemon.startup.removed_member import remember_file, remember_file_once_member
from kingbus.daemon.startup.signals import ShutdownRequest
from kingbus.daemon.startup.sockets import BoundNodeSockets
from kingbus.daemon.startup.start import OpenedNode
from kingbus.daemon.supervisor import Readiness
from kingbus.daemon.tls.peer_tls import PeerTlsConnector
from kingbus.daemon.wiring.parts import NodeComponents

_log = log.get_logger("daemon")

# A graceful shutdown may take this many seconds before the remaining tasks are cancelled. That leaves a margin, because
# the documentation promises that a node stops within 10 seconds.
SHUTDOWN_SECONDS_MAX = 8.0
LEADERSHIP_TRANSFER_SECONDS_MAX = 3.0


class NodeProcess:
    """Starts all tasks of one kingbus node, such as Raft, the channels and the admin API, and stops them in the right
    order.

    `sockets` are already bound. The caller closes `sockets` and the data directory in `opened`.
    """

    def __init__(
        self, opened: OpenedNode, sockets: BoundNodeSockets, runner: BlockingCallRunner, reopening: NodeReopenController
    ) -> None:
        self._options = opened.options
        self._identity = opened.bootstrap_result.identity
        self._relays = opened.relay_state_machine
        self._database = opened.database
        self._directory = opened.directory
        self._reopening = reopening
        self._sockets = sockets
        self._runner = runner
        self._parts = NodeComponents(opened, sockets, runner, reopening)
        self._node = self._parts.consensus.node
        self._transport = self._parts.consensus.transport

    async def load_keys_and_certificates(self) -> None:
        """Load the cluster key, the certificates and the API tokens. Raises a SecretError."""
        security, authentication = self._parts.security, self._parts.control.authentication
        await security.cluster_key_distributor.load_cluster_key()
        await security.listener_certificate.install_or_generate_certificate()
        await security.certificates.refresh()
        load = partial(authentication.hash_admin_tokens, cluster_id=self._identity.cluster_id)
        await self._runner(load, self._options.credentials)

    def close(self) -> None:
        """Stop the thread that writes the Raft log, and wait for it to end. Call this before closing the
        log's files.
        """
        self._parts.consensus.writer.close()

    def options_for_reopening(self) -> NodeOptions:
        """Return the options for restarting this node inside the same process, as happens after its data files are
        replaced. The options include any reloaded passwords, and omit the arguments of `kingbus join`.
        """
        credentials = self._parts.control.reloading.latest or self._options.credentials
        return replace(self._options, credentials=credentials, join_arguments=None)

    async def run(self, stop: ShutdownRequest, readiness: Readiness) -> Removed | None:
        """Run the node until SIGTERM or SIGINT arrives, the node is removed from the cluster, or its data files have to
        be replaced.

        Return the details of the removal if the node was removed, and otherwise None. If a task fails, its error is
        raised.
        """
        try:
            return await self._run(stop, readiness)
        except* DamagedDatabaseError:
            if not self._reopening.request_restart_if_index_damaged(self._database):
                raise
        return None

    async def _run(self, stop: ShutdownRequest, readiness: Readiness) -> Removed | None:
        parts, retention, control = self._parts, self._parts.retention, self._parts.control
        tasks = control.side_tasks
        removed: Removed | None = None

        async def run_node() -> None:
            nonlocal removed
            try:
                removed = await self._node.run()
            except KingbusError as error:
                is_damage = isinstance(error, DamagedDatabaseError)
                if not (is_damage and self._reopening.request_restart_if_index_damaged(self._database)):
                    await self._send_exit_reason_to_members(error)
                raise
            if self._node.lag.was_answered:
                await self._runner(remember_file, self._options, self._directory)
            control.operations.node_ended.set()
            stop.requested.set()

        await retention.timekeeper.load()
        retention.purger.replicas.restore_saved_replica_positions(await retention.replica_memory.load())
        async with trio.open_nursery() as nursery:
            await nursery.start(self._transport.run)
            nursery.start_soon(self._transport.raise_if_clone)
            # Start the lag watcher before Raft. If this member is far behind, the watcher declines the leader's first
            # entries and copies a peer's data files instead, which is faster.
            watch_lag = partial(self._reopening.restart_after_peer_file_download, parts.consensus.recipient)
            nursery.start_soon(tasks.run, "copy", watch_lag)
            await self._serve_peers(nursery)
            nursery.start_soon(tasks.run, "log comparison", parts.consensus.comparer.run)
            nursery.start_soon(run_node)
            nursery.start_soon(self._node.lag.run)
            nursery.start_soon(tasks.run, "authentication", control.authentication.run)
            nursery.start_soon(retention.purger.run)
            await nursery.start(parts.channels.run)
            await nursery.start(control.endpoints.run, control.operations, control.refresh_metrics, tasks)
            await nursery.start(control.reloading.run, stop, tasks)
            nursery.start_soon(run_reconcile_loop, parts.reconcile_steps(), parts.consensus.view.changed, tasks)
            nursery.start_soon(parts.consensus.room.run, self._node, self._relays.notify_config_watchers)
            nursery.start_soon(self._watch_leadership)
            for name, task in self._restartable_tasks_by_name().items():
                nursery.start_soon(tasks.run, name, task)
            # Exclude the existing objects from garbage collection. They are permanent, and scanning them would stall
            # the event loop for 40 ms at each full collection.
            gc.freeze()
            readiness.announce(
                self._options,
                name=self._identity.name,
                member_id=self._identity.member_id,
                role=self._node.status().role,
                admin=control.endpoints.admin_url,
                listen=parts.channels.default.server.address,
            )
            await race(stop.requested.wait, self._reopening.wanted.wait)
            with trio.move_on_after(SHUTDOWN_SECONDS_MAX) as timeout:
                await self._shut_down_gracefully(removed=removed is not None)
            if timeout.cancelled_caught:
                _log.warning("the graceful shutdown took too long; cancelling the node's remaining tasks")
            nursery.cancel_scope.cancel()
        return removed

    def _restartable_tasks_by_name(self) -> dict[str, Callable[[], Awaitable[None]]]:
        """Return, by name, the node's non-critical background tasks, such as segment packing and archiving. Replication
        does not depend on them, so a failed task is restarted instead of ending the node.

        Each task must therefore be safe to start again after any error.
        """
        retention, control = self._parts.retention, self._parts.control
        tasks: dict[str, Callable[[], Awaitable[None]]] = {
            "donor": self._parts.consensus.donating.run,
            "index watch": partial(
                self._reopening.watch_for_index_corruption,
                self._node,
                self._database,
                retention.repairs.queue_repair_report,
            ),
            "pause watch": partial(self._reopening.watch_for_pause_request, self._node, self._runner),
            "packer": retention.packer.run,
            "healer": retention.repairer.run,
            "repair events": retention.repairs.run,
            "replay": retention.replay.run,
            "freshness": self._parts.consensus.freshness.run,
            "span noter": retention.noter.run,
            "replica memory": partial(retention.replica_memory.run, retention.purger.replicas.list_replicas_to_save),
            "timekeeper": retention.timekeeper.run,
            "neighbours": retention.neighbours.run,
            "measures": retention.measures.run,
            "cpu": control.cpu.run,
            "invitations": self._invite_absent_members,
            "configuration time": partial(
                remember_file_once_member,
                self._options,
                self._directory,
                lambda: self._node.lag.was_answered,
                self._runner,
            ),
            "host names": control.host_names.run,
            "file offers": control.files.offers.run,
            "file changes": control.files.offers.changes.run,
            "journal": control.journal.run,
            "postponed TLS": control.end_postponed_tls,
            "problem gauge": control.problem_gauge.run,
            "backlogs": control.operations.backlogs.run,
            **control.operations.added.tasks,
        }
        if control.webhook is not None:
            tasks["webhook"] = control.webhook.run
        return tasks

    async def _serve_peers(self, nursery: trio.Nursery) -> None:
        opened, address = self._sockets.peer, self._options.peer_listen_address
        if opened is None or address is None:
            return
        start_listening(opened, address, what="peer-url")
        listener = opened.listener()
        await nursery.start(self._transport.serve, listener)

    async def _invite_absent_members(self) -> None:
        # Connect without a TLS certificate, because the invited node has an empty data directory and lacks the cluster
        # key that verifies certificates.
        view, dial = self._parts.consensus.view, PeerTlsConnector(None).dial
        empty = self._parts.control.operations.cluster_status.empty_members
        await invite_disconnected_members(self._node.member_id, view.cluster, view.connected_member_ids, dial, empty)

    async def _watch_leadership(self) -> None:
        while True:
            term = await self._node.leadership.wait_ready()
            self._relays.notify_config_watchers()
            await self._node.leadership.wait_lost(term)

    # --- stopping -------------------------------------------------------------------------------

    async def _send_exit_reason_to_members(self, error: KingbusError) -> None:
        """Send the other members the reason for this node's exit, so that their status shows it."""

        async def report(member_id: int) -> None:
            with suppress(KingbusError):
                await self._transport.call(member_id, EXIT_REPORT_RPC_METHOD, error.explain().encode())

        with trio.move_on_after(EXIT_REPORT_SECONDS_MAX):
            await run_for_each(self._parts.consensus.view.other_members(), report)

    async def _shut_down_gracefully(self, *, removed: bool) -> None:
        channels = self._parts.channels
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._transfer_leadership, removed)
            if not removed:
                numbers = [each.number for each in channels.channels_by_name().values()]
                nursery.start_soon(self._parts.retention.neighbours.move_replicas_away, numbers)
        await channels.stop_serving_replicas()
        await self._parts.control.endpoints.stop()
        for channel in list(channels.channels_by_name().values()):
            await channel.receiver.wait_for_semi_sync_handoff()

    async def _transfer_leadership(self, removed: bool) -> None:
        if self._node.leadership.is_ready and len(self._node.cluster.voters) > 1 and not removed:
            with trio.move_on_after(LEADERSHIP_TRANSFER_SECONDS_MAX):
                try:
                    await self._node.handover.transfer(None)
                except KingbusError as error:
                    _log.warning("leadership was not transferred", reason=str(error))
