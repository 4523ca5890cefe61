"""Copies a server with MySQL's clone plugin."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from typing import Final

from kingbus.errors import KingbusError
from kingbus.inputs.addresses import Address
from kingbus.procedures.contents import tables_at
from kingbus.procedures.seed import rights
from kingbus.servers.dialect import quoted
from kingbus.servers.errors import ServerError, ServerLostError, ServerRefusedError
from kingbus.servers.facts import Facts
from kingbus.servers.server import Account, Server
from kingbus.texts import plain, sql_name

COPY_SECONDS_MAX: Final = 7 * 86400.0
REPORT_SECONDS_MAX: Final = 10.0
OTHERWISE: Final = "name a command that copies, with --with; for MariaDB see conf/seed-mariadb.sh"

_PLUGIN: Final = {"clone": "mysql_clone.so"}
_ANY_PATCH: Final = (8, 0, 37)
"""From this version on, the releases of one series can clone each other."""
_NO_SUPERVISOR: Final = 3707
_COPIED: Final = frozenset(("InnoDB", "", "BLACKHOLE", "FEDERATED"))
"""The engines that lose no rows in a clone. Tables of other engines would arrive empty."""


def is_running(server: Server) -> bool:
    """Whether a clone into this server is under way. It outlives the client that began it."""
    return any(str(e["Info"]).startswith("CLONE INSTANCE") for e in server.ask("SHOW PROCESSLIST"))


def _received(server: Server) -> int:
    return int(server.named("STATUS LIKE 'Bytes_received'")["bytes_received"])


def _progress(server: Server, received_before: int) -> str:
    query = "SELECT SUM(data), SUM(estimate) FROM performance_schema.clone_progress"
    done, total = (float(each or 0) / 1e6 for each in server.rows(query)[0])
    if total:
        return f"copied {done:,.0f} of {total:,.0f} MB"
    # The table is empty while `performance_schema` is off.
    return f"copied {(_received(server) - received_before) / 1e6:,.0f} MB"


def check_donor(target: Facts, donor: Server, facts: Facts) -> None:
    """Raises KingbusError unless a clone of the donor would work, and be complete."""
    low, high = sorted((target.dialect.version, facts.dialect.version))
    if low != high and (low[:2] != high[:2] or low < _ANY_PATCH):
        raise KingbusError(
            f"{target.address} ({target.version}) cannot clone {facts.address} ({facts.version})",
            hint=OTHERWISE,
        )
    donor.require(rights.ALWAYS + rights.CLONE)
    if left := [str(table) for table, engine in tables_at(donor).items() if engine not in _COPIED]:
        raise KingbusError(
            f"CLONE copies only InnoDB, and would leave empty: {plain(', '.join(left), 300)}",
            hint=f"convert them at the source, or {OTHERWISE}",
        )


def install(server: Server, report: Callable[[str], None], *, like: Server | None = None) -> None:
    """Install the clone plugin, and those of the donor, which a recipient must have too."""
    wanted = _PLUGIN if like is None else _plugins(like)
    for name in sorted(wanted.keys() - _plugins(server).keys()):
        was_sealed = server.rows("SELECT @@GLOBAL.super_read_only")[0][0]
        try:
            if was_sealed:
                server.ask("SET GLOBAL super_read_only = OFF")
            server.ask("SET SESSION TRANSACTION READ WRITE")
            server.ask(f"INSTALL PLUGIN {sql_name(name)} SONAME {quoted(wanted[name])}")
            report(f"installed the plugin {name} at {server.address}")
        except ServerRefusedError:
            if name in _PLUGIN:  # CLONE itself says whether it misses another
                raise
        finally:
            if was_sealed:  # not simply ON: it may have been promoted meanwhile
                server.ask("SET GLOBAL super_read_only = @@GLOBAL.read_only")


def copy(server: Server, donor: str, account: Account, report: Callable[[str], None]) -> bool:
    """Run CLONE INSTANCE at the server, and report its progress.

    Returns True if the server now restarts, False if it is lost. Raises ServerRefusedError.
    """
    at, before, pause = Address.parse(donor), _received(server), 1.0
    server.ask(f"SET GLOBAL clone_valid_donor_list = {quoted(donor)}")
    statement = (
        f"CLONE INSTANCE FROM {quoted(account.user)}@{quoted(at.host)}:{at.port}"
        f" IDENTIFIED BY {quoted(account.password.reveal())}"
    )
    with closing(server.twin()) as watcher, ThreadPoolExecutor(1) as thread:
        cloning = thread.submit(server.ask, statement, seconds=COPY_SECONDS_MAX)
        try:
            while not wait([cloning], timeout=pause).done:
                pause = min(2 * pause, REPORT_SECONDS_MAX)
                with suppress(ServerError):
                    report(_progress(watcher, before))
            with suppress(ServerError):  # it is shutting down
                report(_progress(watcher, before))
            cloning.result()
        except ServerLostError:
            return False
        except ServerRefusedError as error:
            if error.code != _NO_SUPERVISOR:
                raise
            report(f"{server.address} has its copy and shuts down. It has no supervisor: start it")
        finally:
            server.interrupt()
    return True


def _plugins(server: Server) -> dict[str, str]:
    rows = server.ask("SHOW PLUGINS")
    return {e["Name"]: e["Library"] for e in rows if e["Library"] and e["Status"] == "ACTIVE"}
