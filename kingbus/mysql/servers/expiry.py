"""Computes how long a source server keeps its binlog files, from MySQL's expiry variables or from the rules of its
provider. This module does no I/O.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from kingbus.mysql.protocol.providers import PROVIDER_VARIABLES, Provider, identify_provider
from kingbus.mysql.servers.server_info import BINLOG_EXPIRY_VARIABLES, compute_binlog_expiry_seconds

BINLOG_RETENTION_VARIABLES: Final = (*BINLOG_EXPIRY_VARIABLES, *PROVIDER_VARIABLES)
"""The server variables needed to compute the binlog retention: MySQL's expiry settings, and variables that identify
a provider.
"""
RDS_RETENTION_QUERY: Final = "CALL mysql.rds_show_configuration"
BINLOG_RETENTION_DELETE_AT_ONCE: Final = -1
"""The binlog retention value that means that the server deletes each binlog file as soon as it is closed. The value 0
cannot be used for this, because it means that files never expire.
"""

_AURORA_DEFAULT_RETENTION_SECONDS: Final = 86400
"""Without a configured retention, Aurora still keeps binlog files for about a day."""
_RDS_RETENTION_SETTING_NAME: Final = "binlog retention hours"


def is_rds(variables: Mapping[str, str]) -> bool:
    """Return whether the server runs on Amazon RDS or Aurora."""
    return identify_provider(variables=variables) in {Provider.RDS, Provider.AURORA}


def parse_rds_retention_hours(rows: Iterable[Sequence[Any]]) -> str | None:
    """Extract Amazon RDS's `binlog retention hours` as text from the result of `RDS_RETENTION_QUERY`, or return None if
    the setting is absent.
    """
    return next((str(row[1]) for row in rows if len(row) > 1 and row[0] == _RDS_RETENTION_SETTING_NAME), None)


def binlog_retention_seconds(
    version: str, variables: Mapping[str, str], hours: str | None, *, address: str = ""
) -> int:
    """Return for how many seconds the server keeps closed binlog files.

    The result is `BINLOG_RETENTION_DELETE_AT_ONCE` if the server keeps nothing, and 0 if it keeps files until somebody
    purges them or if that is unknown. `hours` is the result of `parse_rds_retention_hours`. Amazon and Alibaba ignore
    MySQL's expiry variables, and on Azure their value 0 means that nothing is kept.
    """
    provider = identify_provider(address=address, version=version, variables=variables)
    if hours is not None:
        if hours.isdecimal() and int(hours):
            return int(hours) * 3600
        return _AURORA_DEFAULT_RETENTION_SECONDS if provider is Provider.AURORA else BINLOG_RETENTION_DELETE_AT_ONCE
    if provider in {Provider.RDS, Provider.AURORA, Provider.ALIBABA}:
        return 0
    return compute_binlog_expiry_seconds(variables) or (
        BINLOG_RETENTION_DELETE_AT_ONCE if provider is Provider.AZURE else 0
    )
