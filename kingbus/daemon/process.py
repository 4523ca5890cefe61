"""Runs a node as a process: takes the options and returns the exit code.

This module starts the event loop, sets up logging, reports the error that ends the process, and closes everything that
was opened. `startup.start` has the phases of opening the node. This module must not depend on the components of a node.
It fits the node to its machine: to a name that is a loopback address there, and to `setup install --root`.

It also measures how long each iteration of the trio event loop takes, for Prometheus metrics. An iteration runs every
task that was ready when the iteration began. Raft heartbeats and elections cannot run in the meantime, so the longest
iteration shows how much they can be delayed.
"""

import gc
import os
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import trio

from kingbus.base import log, metrics
from kingbus.base.delay import own_delay
from kingbus.base.errors import ConfigError, KingbusError
from kingbus.base.files import path_exists
from kingbus.base.net import own_machine, sockets
from kingbus.base.net.idle_reads import IdleReadingClock
from kingbus.base.net.open_files import (
    REPLICA_CONNECTIONS_MAX,
    PortConnectionLimits,
    add_open_files_hint,
    raise_open_files_limit,
)
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.bootstrap import write_member_removed_marker
from kingbus.cluster.node.errors import MemberRemovedError
from kingbus.daemon.config.exposure import find_exposure_problems
from kingbus.daemon.config.installed import NODE_CONFIG, RECEIPT, SOURCE_CA, is_closed_to_members, needs_all_addresses
from kingbus.daemon.features import load_features
from kingbus.daemon.node_process import NodeProcess
from kingbus.daemon.reopening import NodeReopenController
from kingbus.daemon.startup.options import NodeOptions, StartRefusedError
from kingbus.daemon.startup.replacement import (
    rejoin_instructions,
)
from kingbus.daemon.startup.signals import ShutdownRequest
from kingbus.daemon.startup.sockets import BoundNodeSockets, check_replica_port_is_free, open_sockets
from kingbus.daemon.startup.start import open_node
from kingbus.daemon.startup.waiting import WaitingRoom
from kingbus.daemon.supervisor import Readiness, is_run_by_service_manager, suspend_watchdog
from kingbus.daemon.waiting_ports import serve_while_waiting
from kingbus.mysql.servers.wire.tls import relocate_ca
from kingbus.transport.errors import CloneError

RECORDED_ITERATION_SECONDS_MIN = 0.005
"""Event loop iterations shorter than this many seconds are harmless, and are left out of the Prometheus histogram of
iteration times.
"""

_log = log.get_logger("daemon")

REMOVED_MEMBER_EXIT_STATUS = 3
"""The exit status under systemd of a node that was removed from the cluster, or is a clone; it tells systemd not to
restart the node. Outside systemd the node exits with 1 instead, because existing scripts expect that.
"""


def main(options: NodeOptions) -> int:
    """Run the node until it stops, and return the exit code. Raises KingbusErrors."""
    if sys.flags.optimize:
        raise StartRefusedError("kingbus does not run under python -O, because its safety checks are assertions")
    load_features()
    # Exclude the objects of imported modules from garbage collection, because they are never freed. Then enable the
    # collector, which `__main__` had disabled to speed up the imports.
    gc.freeze()
    gc.enable()
    config = options.config
    if problems := list(find_exposure_problems(config, joins=options.join_arguments is not None)):
        raise ConfigError(problems)
    os.umask(os.umask(0o077) | 0o007)  # Other users get no file of the node, whichever library creates it.
    try:
        log.configure_logging(level=config.log_level, directory=config.log_dir)
    except OSError as error:
        raise StartRefusedError(f"log-dir {config.log_dir}: {error.strerror}") from error
    for warning in (*config.warnings(), *options.credentials.warnings()):
        _log.warning(warning)
    stop, watch = ShutdownRequest(), EventLoopLatencyRecorder()
    with stop.handle_signals_outside_loop():
        try:
            trio.run(_run_process, options, stop, clock=IdleReadingClock(watch), instruments=[watch])
        except BaseException as error:
            first = _first_error_in_group(error)
            add_open_files_hint(first)
            if isinstance(first, MemberRemovedError):
                first.hint = rejoin_instructions(config)
            if isinstance(first, MemberRemovedError | CloneError) and is_run_by_service_manager():
                sys.stderr.write(f"kingbus: {first.explain()}\n")
                return REMOVED_MEMBER_EXIT_STATUS
            if not isinstance(first, KingbusError):
                _log.critical("the node ended because of an unexpected error", exc_info=error)
            if first is error:
                raise
            raise first from None
    return 0


async def _run_process(options: NodeOptions, stop: ShutdownRequest) -> None:
    """Do what a process does only once, such as binding the ports, and run the node until it is to stop."""
    async with trio.open_nursery() as nursery:
        await nursery.start(stop.watch_for_stop_signals)
        nursery.start_soon(own_delay.watch)
        await suspend_watchdog()
        readiness, runner = Readiness(), BlockingCallRunner(32)
        nursery.start_soon(readiness.inform_service_manager, stop.requested)
        _raise_open_files_limit()
        fit_to_machine(options)
        with ExitStack() as stack:
            sockets = await open_sockets(options, stack)
            await check_replica_port_is_free(options)
            reopening = NodeReopenController(options.config.data_dir)
            while not stop.requested.is_set():
                options = await _open_and_run_node(options, sockets, stop, runner, reopening, readiness=readiness)
        nursery.cancel_scope.cancel()


async def _open_and_run_node(
    options: NodeOptions,
    sockets: BoundNodeSockets,
    stop: ShutdownRequest,
    runner: BlockingCallRunner,
    reopening: NodeReopenController,
    *,
    readiness: Readiness,
) -> NodeOptions:
    """Open the node's data directory, run the node until it stops, and close the directory. Return the options for the
    next run, in case the node restarts inside this process to replace its data files.
    """
    with ExitStack() as stack:
        with sockets.duplicate_sockets() as lent:
            with stop.new_startup_cancel_scope() as starting:
                if reopening.wanted.is_set():
                    # The node is restarting inside this process. Undo `gc.freeze()`, so that the objects of the
                    # previous run can be garbage collected.
                    gc.unfreeze()
                    gc.collect()
                    await runner(reopening.replace_data_files)
                serve = partial(serve_while_waiting, sockets=lent, runner=runner, readiness=readiness)
                opened = await open_node(options, WaitingRoom(runner, serve), runner, stack)
                reopening.record_database_damage(opened)
                node = NodeProcess(opened, lent, runner, reopening)
                stack.callback(node.close)
                await node.load_keys_and_certificates()
            if starting.cancelled_caught:
                return options
            removed = await node.run(stop, readiness)
        if removed is not None:
            await runner(partial(write_member_removed_marker, opened.directory, told_by=removed.told_by))
            sys.stderr.write(f"this node was removed from the cluster\n{rejoin_instructions(options.config)}\n")
        # Close in a worker thread, because closing joins threads and syncs to disk.
        await runner(stack.close)
        return node.options_for_reopening()


def _first_error_in_group(error: BaseException) -> BaseException:
    """Return the first error in an exception group, which explains more than the group does."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def _raise_open_files_limit() -> None:
    """Raise the process's limit on open file descriptors. Log a message if the limit is still too low for the maximum
    number of replica connections.
    """
    limit = raise_open_files_limit()
    replicas = PortConnectionLimits.from_open_files_limit(limit).replicas.total
    if replicas < REPLICA_CONNECTIONS_MAX:
        _log.info("the limit of open files is low", limit=limit, replicas_max=replicas)


def fit_to_machine(options: NodeOptions) -> None:
    """Call this before any port is opened. It may wait for name servers."""
    if options.is_standalone:
        return
    root = _find_root(options.config_file)
    if root is not None and path_exists(root / SOURCE_CA):
        # The cluster stores one path for all members, but each has a root of its own.
        relocate_ca(f"/{SOURCE_CA}", root / SOURCE_CA)
    host = options.config.peer_url.address.host
    if needs_all_addresses(options.config, is_installed=root is not None):
        sockets.widen_to_all_addresses(host)
        _log.info("listening at all addresses, because the node's name is a loopback address here", host=host)
    elif not own_machine.means_loopback(host) and is_closed_to_members(options.config):
        _log.warning(
            "other machines cannot reach this node, because its name is a loopback address here",
            host=host,
            hint="unless a tunnel leads here, give the name this machine's network address, and restart the node",
        )


def _find_root(config_file: Path | None) -> Path | None:
    """Return the folder below which `setup install` has written this file, if it has."""
    if config_file is None or not (path := config_file.absolute()).match(NODE_CONFIG):
        return None
    root = path.parents[NODE_CONFIG.count("/")]
    return root if path_exists(root / RECEIPT) else None


class EventLoopLatencyRecorder(trio.abc.Instrument):
    """Records long iterations of the event loop in the metrics. `clock` returns seconds."""

    def __init__(self, clock: Callable[[], float] = time.perf_counter) -> None:
        self._clock = clock
        self._began = clock()
        self._longest = 0.0

    def after_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        """Note the time at which an iteration of the event loop starts."""
        self._began = self._clock()

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        """Record the duration of the iteration of the event loop that has just ended."""
        seconds = self._clock() - self._began
        if seconds >= RECORDED_ITERATION_SECONDS_MIN:
            metrics.LOOP_ITERATION_SECONDS.observe(seconds)
        if seconds > self._longest:
            self._longest = seconds
            metrics.LOOP_ITERATION_LONGEST_SECONDS.set(seconds)
