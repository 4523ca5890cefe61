"""Fixtures of the tests of health."""

from tests.support.health.reports import healthy

__all__ = ["healthy"]
