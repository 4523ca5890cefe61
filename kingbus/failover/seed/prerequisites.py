"""Checks the prerequisites of CLONE that MySQL notices only after it has erased the recipient.

The module `rehearsal` lets MySQL itself check the other prerequisites. Nothing here changes a server.
"""

from pathlib import PurePosixPath
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import escape_and_truncate
from kingbus.failover.seed import rights
from kingbus.failover.seed.clone import COPY_COMMAND_HINT
from kingbus.failover.shared.contents import read_user_table_engines
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.server import AdminServerConnection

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
