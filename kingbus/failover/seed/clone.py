"""Copies a server with MySQL's clone plugin."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from typing import Final

from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.errors import ServerConnectionLostError, ServerError, ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount

COPY_SECONDS_MAX: Final = 7 * 86400.0
PROGRESS_INTERVAL_SECONDS_MAX: Final = 10.0
COPY_COMMAND_HINT: Final = "name a command that copies, with --with; for MariaDB see conf/seed-mariadb.sh"

_CLONE_PLUGIN_LIBRARY: Final = {"clone": "mysql_clone.so"}
_ER_RESTART_SERVER_FAILED: Final = 3707


def is_clone_running(server: AdminServerConnection) -> bool:
    """Return whether a clone into this server is running. A clone continues even after its client has disconnected."""
    return any(str(e["Info"]).startswith("CLONE INSTANCE") for e in server.ask("SHOW PROCESSLIST"))


def _read_bytes_received_status(server: AdminServerConnection) -> int:
    return int(server.show_global_values("STATUS LIKE 'Bytes_received'")["bytes_received"])


def _describe_clone_progress(server: AdminServerConnection, received_before: int) -> str:
    query = "SELECT SUM(data), SUM(estimate) FROM performance_schema.clone_progress"
    done, total = (float(each or 0) / 1e6 for each in server.rows(query)[0])
    if total:
        return f"copied {done:,.0f} of {total:,.0f} MB"
    # Fall back to the bytes received, because clone_progress is empty while `performance_schema` is off.
    return f"copied {(_read_bytes_received_status(server) - received_before) / 1e6:,.0f} MB"


def install_clone_plugins(
    server: AdminServerConnection, report: Callable[[str], None], *, like: AdminServerConnection | None = None
) -> list[str]:
    """Install the clone plugin, or all plugins of the donor `like` if that is given. Return the names of the newly
    installed plugins.
    """
    wanted, installed = _CLONE_PLUGIN_LIBRARY if like is None else _list_active_plugins(like), []
    for name in sorted(wanted.keys() - _list_active_plugins(server).keys()):
        try:
            _install_or_uninstall_plugin(
                server, f"INSTALL PLUGIN {quote_sql_identifier(name)} SONAME {quoted(wanted[name])}"
            )
        except ServerRefusedError:
            # Ignore a plugin that cannot be installed, unless it is the clone plugin. If another missing plugin
            # matters, the CLONE statement reports it.
            if name in _CLONE_PLUGIN_LIBRARY:
                raise
        else:
            installed.append(name)
            report(f"installed the plugin {name} at {server.address}")
    return installed


def uninstall_plugin(server: AdminServerConnection, name: str, report: Callable[[str], None]) -> None:
    _install_or_uninstall_plugin(server, f"UNINSTALL PLUGIN {quote_sql_identifier(name)}")
    report(f"uninstalled the plugin {name} at {server.address}")


def _install_or_uninstall_plugin(server: AdminServerConnection, change: str) -> None:
    """Run INSTALL PLUGIN or UNINSTALL PLUGIN, switching `super_read_only` off meanwhile because it would block the
    write to `mysql.plugin`.
    """
    was_sealed = server.rows("SELECT @@GLOBAL.super_read_only")[0][0]
    try:
        if was_sealed:
            server.ask("SET GLOBAL super_read_only = OFF")
        server.ask(change)
    finally:
        # Restore super_read_only from read_only instead of setting it to ON, because the server may have been promoted
        # to source meanwhile and must then stay writable.
        if was_sealed:
            server.ask("SET GLOBAL super_read_only = @@GLOBAL.read_only")


def build_clone_statement(donor: str, account: OperatorAccount) -> str:
    """Build the CLONE INSTANCE statement that copies the server at the address `donor`. The statement contains the
    account's password in plain text.
    """
    at = Address.parse(donor)
    return (
        f"CLONE INSTANCE FROM {quoted(account.user)}@{quoted(at.host)}:{at.port}"
        f" IDENTIFIED BY {quoted(account.password.reveal())}"
    )


def clone_from_donor(
    server: AdminServerConnection, donor: str, account: OperatorAccount, report: Callable[[str], None]
) -> bool:
    """Run CLONE INSTANCE at the server, and report its progress.

    Returns True if the clone finished and the server is restarting, and False if the connection was lost. Raises
    ServerRefusedError.
    """
    before, pause = _read_bytes_received_status(server), 1.0
    server.ask(f"SET GLOBAL clone_valid_donor_list = {quoted(donor)}")
    with closing(server.create_second_connection()) as watcher, ThreadPoolExecutor(1) as thread:
        cloning = thread.submit(server.ask, build_clone_statement(donor, account), seconds=COPY_SECONDS_MAX)
        try:
            while not wait([cloning], timeout=pause).done:
                pause = min(2 * pause, PROGRESS_INTERVAL_SECONDS_MAX)
                with suppress(ServerError):
                    report(_describe_clone_progress(watcher, before))
            # Ignore a failure of the last progress query, because MySQL restarts as soon as CLONE has finished.
            with suppress(ServerError):
                report(_describe_clone_progress(watcher, before))
            cloning.result()
        except ServerConnectionLostError:
            return False
        except ServerRefusedError as error:
            if error.code != _ER_RESTART_SERVER_FAILED:
                raise
            report(
                f"the clone to {server.address} is complete and mysqld is shutting down. It has "
                "no supervisor to restart it: start it yourself"
            )
        finally:
            server.interrupt_running_statement()
    return True


def _list_active_plugins(server: AdminServerConnection) -> dict[str, str]:
    rows = server.ask("SHOW PLUGINS")
    return {e["Name"]: e["Library"] for e in rows if e["Library"] and e["Status"] == "ACTIVE"}
