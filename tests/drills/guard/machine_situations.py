"""Brings about each kind of `machine_faults` for the length of a `with` block."""

import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from tests.drills.guard import machine_faults as faults
from tests.drills.guard.machine_faults import MachineFault
from tests.drills.guard.machine_loads import exhaust_memory
from tests.drills.guard.machine_sites import MachineSite
from tests.support import installations, machines
from tests.support.scenes.machine_setups import Machine, stopped
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for

_BACKUPS = {
    "mysql": ("LOCK INSTANCE FOR BACKUP", "FLUSH TABLES WITH READ LOCK"),
    "mariadb": ("BACKUP STAGE START", "BACKUP STAGE BLOCK_COMMIT"),
}
_LOCKS = {
    faults.TABLE: ("LOCK TABLES shop.ledger WRITE",),
    faults.ROWS: ("BEGIN", "SELECT * FROM shop.accounts FOR UPDATE"),
    faults.GLOBAL: ("FLUSH TABLES WITH READ LOCK",),
}
_BULK = "INSERT INTO shop.bulk VALUES " + ", ".join(["(REPEAT('x', 8000))"] * 4000)
_BULK_WRITE_SECONDS = 0.1
"""A server copies a transaction in pieces of at most 64 kB, so these 32 MB would take 50 s or more."""


@contextmanager
def situation(site: MachineSite, machine: Machine, fault: MachineFault) -> Iterator[None]:
    server = machine.server
    with ExitStack() as stack:
        match fault.kind:
            case faults.HANG | faults.STALL:
                stack.enter_context(stopped(machine.pids))
                if fault.variant == faults.DROPS_PACKETS:
                    stack.enter_context(machine.unplugged())
            case faults.POWER_CUT:
                machine.cut_power()
                # The application that wrote there may wait for its answer for hours.
                site.applications.add(server.host, server.port, is_routed=False)
                stack.callback(machine.boot)
            case faults.RUNAWAY:
                exhaust_memory(machine)
                stack.callback(server.start)
            case faults.HANGING_DISK:
                for volume in machine.volumes[: 2 if fault.variant == faults.WITH_NODE else 1]:
                    stack.enter_context(volume.hanging())
            case faults.IDLE:
                site.applications.pause()
                stack.callback(site.applications.resume)
            case faults.SEMI_SYNC if fault.variant == faults.NO_MAJORITY:
                nodes = [each.node.process for each in site.machines if each is not machine]
                stack.enter_context(stopped([each.pid for each in nodes if each]))
            case faults.SEMI_SYNC:
                name = server.value("SHOW GLOBAL VARIABLES LIKE 'rpl_semi_sync_%_wait_for_%_count'")
                server.execute(f"SET GLOBAL {name} = 2")
                stack.callback(server.execute, f"SET GLOBAL {name} = 1")
            case faults.BACKUP | faults.LOCK:
                session = stack.enter_context(server.connect(read_timeout=60))
                for statement in _LOCKS[fault.variant] if fault.kind == faults.LOCK else _BACKUPS[fault.flavor]:
                    session.query(statement)
            case faults.HUGE:
                stack.enter_context(_huge_transaction(server))
            case faults.SLOW_DISK:
                stack.enter_context(_delayed(server, "fsync,fdatasync", fault.seconds))
            case _:
                raise ValueError(fault.kind)
        yield


@contextmanager
def _huge_transaction(server: MySQLServer) -> Iterator[None]:
    """Keep one commit writing to the binary log. Slow writes stand in for the gigabytes that this takes otherwise."""
    file = server.binlog_path(server.binlog_position()[0])
    size = file.stat().st_size
    with server.connect(read_timeout=180) as session, ThreadPoolExecutor(1) as pool:
        with _delayed(server, "write,pwrite64", _BULK_WRITE_SECONDS, f"--trace-path={file}"):
            commit = pool.submit(session.query, _BULK)
            wait_for(lambda: file.stat().st_size > size + 100_000, what="the huge transaction to be written")
            yield
        commit.result()


@contextmanager
def _delayed(server: MySQLServer, calls: str, seconds: float, *options: str) -> Iterator[None]:
    """Make each of these system calls of the server take so much longer."""
    delay = f"--trace={calls}", f"--inject={calls}:delay_enter={int(seconds * 1e6)}"
    command = [*installations.program("strace"), "-f", "-qq", "-o", "/dev/null", *delay, *options]
    with subprocess.Popen([*command, "-p", str(server.pid)]) as tracer:
        try:
            wait_for(lambda: machines._is_traced(server.pid), what="strace")
            yield
        finally:
            tracer.terminate()
