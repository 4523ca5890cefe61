"""The tokens of a protected admin API."""

from kingbus.admin.http.access import AccessSettings
from kingbus.base.security.secrets import Secret

TOKENS = AccessSettings(token=Secret("admin-token"), read_only_token=Secret("read-token"))
