"""Fixtures that the tests of several commands use."""

from tests.support.cli.searchable_log import log
from tests.support.health.reports import healthy

__all__ = ["healthy", "log"]
