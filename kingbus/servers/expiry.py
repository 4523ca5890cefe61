"""How long a source keeps closed binary log files: by MySQL's rules, or by its provider's. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from kingbus.servers.server_info import EXPIRY_VARIABLES, kept_seconds

VARIABLES: Final = (*EXPIRY_VARIABLES, "aad_auth_only", "aurora_version", "basedir")
"""All that the functions here look at."""
RDS_QUESTION: Final = "CALL mysql.rds_show_configuration"
AT_ONCE: Final = -1
"""In place of seconds, as 0 means that files stay."""

_AURORA_SECONDS: Final = 86400
"""Without a retention it keeps them for about a day anyway."""
_RDS_DIRECTORY: Final = "/rdsdbbin/"
_RDS_RETENTION: Final = "binlog retention hours"


def is_rds(variables: Mapping[str, str]) -> bool:
    """Whether the server is one of Amazon RDS or Aurora."""
    return _RDS_DIRECTORY in variables.get("basedir", "") or "aurora_version" in variables


def is_azure(version: str, variables: Mapping[str, str]) -> bool:
    """Whether the server is an Azure Database for MySQL."""
    return "aad_auth_only" in variables or "-azure" in version


def rds_hours(rows: Iterable[Sequence[Any]]) -> str | None:
    """The retention in the answer to RDS_QUESTION, as text; None if it is not there."""
    return next((str(row[1]) for row in rows if len(row) > 1 and row[0] == _RDS_RETENTION), None)


def keeps_seconds(version: str, variables: Mapping[str, str], hours: str | None) -> int:
    """AT_ONCE if it keeps nothing; 0 if until somebody purges the files, or if that is unknown.

    `hours` are `rds_hours`. RDS ignores MySQL's variables, and on Azure their 0 means the opposite.
    """
    if hours is not None:
        if hours.isdecimal() and int(hours):
            return int(hours) * 3600
        return _AURORA_SECONDS if "aurora_version" in variables else AT_ONCE
    if is_rds(variables):
        return 0
    return kept_seconds(variables) or (AT_ONCE if is_azure(version, variables) else 0)
