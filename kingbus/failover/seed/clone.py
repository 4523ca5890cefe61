"""Copies a server with MySQL's clone plugin, and checks before anything is erased that CLONE will work.

`check_clone_prerequisites` checks what MySQL notices only after it has erased the recipient, and changes no server.

`CloneDryRun` lets MySQL itself check the rest, by trying a clone up to the point at which it would write the first
file. `CLONE INSTANCE ... DATA DIRECTORY` leaves the recipient's own data alone. The recipient logs in at the donor, and
compares versions, platforms, character sets, plugins and packet sizes, exactly as for a real clone. Only then does it
create the directory. So with a directory that nobody can create, the error about that directory proves that all those
checks have passed.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from pathlib import PurePosixPath
from types import TracebackType
from typing import Final, Self

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import escape_and_truncate, quote_sql_identifier
from kingbus.failover.shared import rights
from kingbus.failover.shared.contents import read_user_table_engines
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.errors import ServerConnectionLostError, ServerError, ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount

COPY_SECONDS_MAX: Final = 7 * 86400.0
PROGRESS_INTERVAL_SECONDS_MAX: Final = 10.0
COPY_COMMAND_HINT: Final = "name a command that copies, with --with; for MariaDB see conf/seed-mariadb.sh"
_CLONE_PLUGIN_LIBRARY: Final = {"clone": "mysql_clone.so"}
_ER_RESTART_SERVER_FAILED: Final = 3707
_CROSS_PATCH_CLONE_VERSION: Final = (8, 0, 37)
"""From this MySQL version on, CLONE works between different patch releases of one series, such as 8.0.37 and 8.0.40."""
_CLONABLE_ENGINES: Final = frozenset(("InnoDB", "", "BLACKHOLE", "FEDERATED"))
"""The storage engines whose tables lose no rows in a MySQL CLONE. Tables of other engines, such as MyISAM, would arrive
empty.
"""
_DATADIR_LAYOUT_VARIABLES: Final = ("innodb_page_size", "innodb_data_file_path", "lower_case_table_names")
"""The settings that are fixed when a data directory is initialized, and that must be equal at the donor and the
recipient.
"""
_DATA_DIRECTORY_VARIABLES: Final = ("datadir", "innodb_data_home_dir", "innodb_undo_directory", "innodb_directories")
_LOG_ENCRYPTION_VARIABLES: Final = ("innodb_redo_log_encrypt", "innodb_undo_log_encrypt")
_ENCRYPTED_TABLESPACE_QUERY: Final = (
    "SELECT 1 FROM information_schema.innodb_tablespaces WHERE encryption = 'Y' LIMIT 1"
)
_EXTERNAL_TABLESPACES_QUERY: Final = (
    "SELECT CONVERT(path USING utf8mb4) FROM information_schema.innodb_datafiles WHERE path LIKE '/%.ibd'"
)
_KEYRING_PLUGIN_QUERY: Final = (
    "SELECT 1 FROM information_schema.plugins WHERE plugin_type = 'KEYRING' AND plugin_status = 'ACTIVE'"
)
_KEYRING_COMPONENT_QUERY: Final = (
    "SELECT 1 FROM performance_schema.keyring_component_status"
    " WHERE status_key = 'Component_status' AND status_value = 'Active'"
)
_MATCHING_ACCOUNT_QUERY: Final = (
    "SELECT 1 FROM mysql.user WHERE user = %s AND (host = %s OR %s LIKE host OR LOCATE('/', host))"
)
"""Finds an account that admits a user from a host. An account with a netmask counts as a match, because SQL cannot
easily evaluate it.
"""
_QUERY_SECONDS_MAX: Final = 120.0
_UNCREATABLE_DIRECTORY_PATH: Final = "/dev/null/kingbus"
_CANNOT_CREATE_DIRECTORY_ERROR_CODE: Final = 1006
_MISSING_PLUGIN_ERROR_CODE: Final = 3870
_TRIAL_CLONE_SECONDS_MAX: Final = 60.0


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


def check_clone_prerequisites(
    server: AdminServerConnection, target: DatabaseServerFacts, donor: AdminServerConnection, facts: DatabaseServerFacts
) -> None:
    """Raise KingbusError if cloning `donor` into `server` would leave tables empty, produce a server that cannot start,
    or replace the MySQL account with which this command logs in.
    """
    low, high = sorted((target.dialect.version, facts.dialect.version))
    if low != high and (low[:2] != high[:2] or low < _CROSS_PATCH_CLONE_VERSION):
        raise KingbusError(
            f"{target.address} ({target.version}) cannot clone {facts.address} ({facts.version})",
            hint=COPY_COMMAND_HINT,
        )
    if ":" in Address.parse(donor.address).host:
        raise KingbusError(
            f"CLONE cannot use an IPv6 address such as {donor.address}",
            hint="name the donor by a host name or an IPv4 address, with --from",
        )
    donor.require_privileges(rights.CLONE_PRIVILEGES)
    if left := [
        str(table) for table, engine in read_user_table_engines(donor).items() if engine not in _CLONABLE_ENGINES
    ]:
        raise KingbusError(
            f"CLONE copies only InnoDB, and would leave empty: {escape_and_truncate(', '.join(left), 300)}",
            hint=f"convert these tables to InnoDB at the source, or {COPY_COMMAND_HINT}",
        )
    _check_datadir_settings_match(server, donor)
    _check_external_tablespace_paths(server, donor)
    _check_recipient_has_keyring(server, donor)
    _check_login_survives_clone(server, donor)


def has_encrypted_data(donor: AdminServerConnection) -> bool:
    """Tell whether the donor has encrypted tablespaces or logs, which CLONE sends only over TLS."""
    has_logs = "ON" in donor.variables(_LOG_ENCRYPTION_VARIABLES).values()
    return has_logs or bool(donor.rows(_ENCRYPTED_TABLESPACE_QUERY, seconds=_QUERY_SECONDS_MAX))


def _check_datadir_settings_match(server: AdminServerConnection, donor: AdminServerConnection) -> None:
    own, wanted = (server.variables(_DATADIR_LAYOUT_VARIABLES), donor.variables(_DATADIR_LAYOUT_VARIABLES))
    if names := [name for name in _DATADIR_LAYOUT_VARIABLES if own[name].lower() != wanted[name].lower()]:
        found, needed = (", ".join(f"{n}={each[n]}" for n in names) for each in (own, wanted))
        raise KingbusError(
            f"{server.address} was initialized with {found}, and cannot use the data files of "
            f"{donor.address}, whose settings differ",
            hint=f"initialize {server.address} again with {needed}",
        )


def _check_external_tablespace_paths(server: AdminServerConnection, donor: AdminServerConnection) -> None:
    """Raise KingbusError if `donor` has a tablespace file outside its data directory, in a place where `server` would
    not look for it at startup.

    CLONE writes such a file to the same absolute path as on the donor.
    """
    values = server.variables(_DATA_DIRECTORY_VARIABLES).values()
    known = [each for value in values for each in value.split(";") if each.startswith("/")]
    for (path,) in donor.rows(_EXTERNAL_TABLESPACES_QUERY, seconds=_QUERY_SECONDS_MAX):
        if not any(PurePosixPath(path).is_relative_to(each) for each in known):
            raise KingbusError(
                f"{donor.address} has a tablespace outside its data directory: {escape_and_truncate(path, 300)}",
                hint=f"restart {server.address} with that directory in innodb_directories",
            )


def _check_recipient_has_keyring(server: AdminServerConnection, donor: AdminServerConnection) -> None:
    if has_encrypted_data(donor) and not (
        server.rows(_KEYRING_PLUGIN_QUERY) or server.run_first_accepted_statement(_KEYRING_COMPONENT_QUERY)
    ):
        raise KingbusError(
            f"{donor.address} has encrypted data, and {server.address} shows no keyring",
            hint=f"restart {server.address} with a keyring, and with performance_schema=ON",
        )


def _check_login_survives_clone(server: AdminServerConnection, donor: AdminServerConnection) -> None:
    """Raise KingbusError if this command could no longer log in at `server` after the clone. CLONE replaces the
    server's accounts with the accounts of `donor`.
    """
    client, account = server.rows("SELECT USER(), CURRENT_USER()")[0]
    if donor.rows("SELECT USER()")[0][0] == client:
        return
    user, _, host = client.rpartition("@")
    if not donor.rows(_MATCHING_ACCOUNT_QUERY, (user, account.rpartition("@")[2], host)):
        raise KingbusError(
            f"the clone would replace the server's accounts with those of {donor.address}, and "
            f"none of those lets {client} log in",
            hint=f"create the account {account} at the source, with the same password and rights",
        )


class CloneDryRun:
    """Tests whether MySQL's CLONE into one server would work, without copying or erasing anything.
    All methods block.

    A test may install plugins on the server. If the `with` block ends with an error, those plugins are uninstalled
    again.
    """

    def __init__(self, server: AdminServerConnection, account: OperatorAccount, report: Callable[[str], None]) -> None:
        self._server = server
        self._account = account
        self._report = report
        self._installed: list[str] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        for name in reversed(self._installed) if error else ():
            try:
                uninstall_plugin(self._server, name, self._report)
            except ServerError as failure:
                self._report(f"note: the plugin {name} stays installed: {failure}")

    def run(self, donor: AdminServerConnection) -> None:
        """Test CLONE from the server `donor` without copying data, installing the required plugins first. Raises
        KingbusError if a real clone would fail at its start.
        """
        server, report = self._server, self._report
        self._installed += install_clone_plugins(server, report)
        # Install the clone plugin at the donor. It is never removed there, since another recipient may be using it.
        install_clone_plugins(donor, report)
        refusal = self._attempt_trial_clone(donor)
        if refusal and refusal.code == _MISSING_PLUGIN_ERROR_CODE:
            # CLONE reported a missing plugin, so install the donor's plugins and retry. Early MySQL releases require
            # the same plugins to be installed, whereas later releases need only their library files.
            self._installed += install_clone_plugins(server, report, like=donor)
            refusal = self._attempt_trial_clone(donor)
        if refusal:
            raise KingbusError(
                f"{server.address} cannot clone {donor.address}: {refusal}",
                hint="nothing was erased; fix the cause, or name another donor with --from",
            ) from refusal

    def _attempt_trial_clone(self, donor: AdminServerConnection) -> ServerError | None:
        """Run CLONE INSTANCE into a directory that cannot be created, so that MySQL makes all its checks but copies
        nothing. Return the error with which a real clone of `donor` would fail at its start, or None.
        """
        server = self._server
        # Begin the statement with an SQL comment, so that `is_clone_running`, which looks for "CLONE INSTANCE" in the
        # process list, does not take this test for a real clone.
        statement = f"/* rehearsal */ {build_clone_statement(donor.address, self._account)}"
        statement += f" DATA DIRECTORY = {quoted(_UNCREATABLE_DIRECTORY_PATH)}"
        if has_encrypted_data(donor):
            statement += " REQUIRE SSL"
        allowed = server.rows("SELECT @@GLOBAL.clone_valid_donor_list")[0][0]
        with closing(server.create_second_connection()) as session:
            session_id = int(session.rows("SELECT CONNECTION_ID()")[0][0])
            server.rows("SET @@GLOBAL.clone_valid_donor_list = %s", (donor.address,))
            try:
                session.ask(statement, seconds=_TRIAL_CLONE_SECONDS_MAX)
            except ServerRefusedError as error:
                return None if error.code == _CANNOT_CREATE_DIRECTORY_ERROR_CODE else error
            except ServerConnectionLostError:
                with suppress(ServerRefusedError):
                    server.ask(f"KILL {session_id}")
                return ServerError(f"the donor has not answered within {_TRIAL_CLONE_SECONDS_MAX:.0f} s")
            finally:
                server.rows("SET @@GLOBAL.clone_valid_donor_list = %s", (allowed,))
        return None
