"""Recognizes a provider's managed server, and says how it keeps binary logs longer. This module does no I/O."""

import re
from collections.abc import Mapping
from enum import StrEnum
from types import MappingProxyType
from typing import Final


class Hosting(StrEnum):
    """Who runs a source. The values appear in the receiver's status."""

    OWN = "own"
    """Nothing suggests a provider."""
    PRESUMED = "presumed"
    """The site is only a relay, and its account may change nothing. Whether a provider runs it is unknown."""
    PROVIDER = "provider"
    """The server shows a sign of one, or the administrator who set the site up may not set variables."""

    @property
    def is_managed(self) -> bool:
        return self is not Hosting.OWN


class Provider(StrEnum):
    """A service that runs managed servers. The values appear in the receiver's status."""

    RDS = "rds"
    AURORA = "aurora"
    AZURE = "azure"
    CLOUD_SQL = "cloud-sql"
    ALIBABA = "alibaba"
    HEATWAVE = "heatwave"


PROVIDER_VARIABLES: Final = ("aad_auth_only", "aurora_version", "basedir", "log_bin_basename")
"""The server variables that give a provider away."""
RDS_SET_RETENTION_SQL: Final = "CALL mysql.rds_set_configuration('binlog retention hours', 168)"
ADVISED_BINLOG_RETENTION_SECONDS_MIN: Final = 86400.0
"""The shortest binlog retention on the source that causes no warning. With less, the source could purge files that the
relay still needs after an overnight outage.
"""
SUGGESTED_RETENTION_SECONDS: Final = 7 * 86400

_NO_VARIABLES: Final[Mapping[str, str]] = MappingProxyType({})
_RDS_BASEDIR_MARKER: Final = "/rdsdbbin/"
_RDS_FILE_PATTERN: Final = re.compile(r"mysql-bin-changelog(\.\d+)?$")
_PROVIDER_BY_DOMAIN: Final = {
    "rds.amazonaws.com": Provider.RDS,
    "database.azure.com": Provider.AZURE,
    "rds.aliyuncs.com": Provider.ALIBABA,
}


def identify_provider(
    *, address: str = "", version: str = "", file_name: str = "", variables: Mapping[str, str] = _NO_VARIABLES
) -> Provider | None:
    """Return the provider of which a server shows a sign, or None for a server of one's own.

    Pass what is known. `file_name` names one of its binlog files, and `variables` holds its `PROVIDER_VARIABLES`.
    """
    if "aurora_version" in variables:
        return Provider.AURORA
    if _RDS_BASEDIR_MARKER in variables.get("basedir", ""):
        return Provider.RDS
    if "aad_auth_only" in variables or "-azure" in version:
        return Provider.AZURE
    if "-google" in version:
        return Provider.CLOUD_SQL
    if version.endswith("-cloud"):
        return Provider.HEATWAVE
    if _RDS_FILE_PATTERN.search(file_name or variables.get("log_bin_basename", "")):
        return Provider.RDS
    return next((each for domain, each in _PROVIDER_BY_DOMAIN.items() if f".{domain}" in address.lower()), None)


def advise_longer_retention(provider: Provider | None) -> str:
    """Say how to make a managed server keep its binlog files for a week. None stands for an unknown provider."""
    match provider:
        case Provider.RDS | Provider.AURORA:
            return f"at the source: {RDS_SET_RETENTION_SQL}"
        case Provider.AZURE:
            return f"set binlog_expire_logs_seconds = {SUGGESTED_RETENTION_SECONDS} in the source's server parameters"
        case Provider.CLOUD_SQL:
            return (
                f"set binlog_expire_logs_seconds = {SUGGESTED_RETENTION_SECONDS} (on MySQL 5.7: expire_logs_days = 7) "
                "in the source's database flags"
            )
        case Provider.HEATWAVE:
            return (
                f"set binlog_expire_logs_seconds = {SUGGESTED_RETENTION_SECONDS} in the MySQL configuration of the "
                "source's DB system"
            )
        case _:
            return "raise the binlog retention in the settings of the source's provider"
