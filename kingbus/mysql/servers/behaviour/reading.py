"""Reads how a server treats applications, and names the certificate authorities that a client may trust in order to
accept it. The server is not changed.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, date, datetime, timedelta
from typing import Final, NamedTuple

from cryptography import x509

from kingbus.mysql.servers.behaviour.table import VARIABLE_NAMES
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection

SYSTEM_ZONE: Final = "SYSTEM"
_COMMON_ZONE: Final = "Europe/London"
_PLUGINS_SQL: Final = (
    "SELECT plugin_name, plugin_status, plugin_library FROM information_schema.plugins"
    " WHERE plugin_type = 'AUTHENTICATION'"
)
_NOT_LOCAL_ROOT_SQL: Final = "NOT (user IN ('root', 'mysql') AND host = 'localhost')"

Offsets = tuple[int, ...]
"""A time zone's minutes from UTC in each week of this year. Empty for a zone that the server does not know."""


class Authority(NamedTuple):
    name: str
    key_id: str
    """Empty if the certificate does not name its authority's key."""

    def is_same(self, other: Authority) -> bool:
        return self.name == other.name and (self.key_id == other.key_id or not (self.key_id and other.key_id))


def list_authorities(chain: Sequence[bytes]) -> tuple[Authority, ...] | None:
    """List the issuers of a server's certificates, which are in PEM. Return None if they are unknown.

    A certificate that a server or its package has made has none, because each machine has its own.
    """
    try:
        certificates = [x509.load_pem_x509_certificate(each) for each in chain]
        found = tuple(dict.fromkeys(map(_name_issuer, certificates)))
        if not found:
            return None
        is_own = certificates[0].issuer == certificates[0].subject or "_Auto_Generated_CA_" in found[0].name
    except ValueError, x509.InvalidVersion, x509.DuplicateExtension:
        return None
    return () if is_own else found


def _name_issuer(certificate: x509.Certificate) -> Authority:
    key_id = None
    with suppress(x509.ExtensionNotFound):
        key_id = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    return Authority(certificate.issuer.rfc4514_string(), (key_id or b"").hex())


@dataclass(frozen=True, slots=True, kw_only=True)
class Behaviour:
    """How one server treats applications.

    Time zones are compared by their offsets. `SYSTEM` means another zone on each machine, and `system_time_zone` may
    depend on the season in which the server started.
    """

    address: str
    dialect: ReplicationSqlDialect
    variables: Mapping[str, str] = field(repr=False)
    """`init_connect` may contain a secret."""
    offsets: Offsets = ()
    system_offsets: Offsets = ()
    has_named_zones: bool = False
    has_tls: bool = False
    active_plugins: Mapping[str, str] = field(default_factory=dict)
    """The library of each authentication plugin, or "" for one that is built in."""
    disabled_plugins: Collection[str] = ()
    used_plugins: Collection[str] = ()
    """Those of the accounts that can log in. Empty if the user may not read the accounts."""
    authorities: tuple[Authority, ...] | None = None
    """Those behind its certificate. Empty if the server made that by itself, and None if it was not seen."""
    successor: str = ""
    """The server that takes the writes in its place, if it is a former source."""
    lent: Mapping[str, Sequence[str]] = field(default_factory=dict, repr=False)
    """The server's own value and the given one, for each variable that its promotion could not persist."""

    def encode(self) -> str:
        plugins = {name: sorted(getattr(self, name)) for name in ("disabled_plugins", "used_plugins")}
        return json.dumps(asdict(self) | plugins, sort_keys=True, separators=(",", ":"))

    @classmethod
    def decode(cls, text: str) -> Behaviour | None:
        """Return None unless `text` comes from `encode`."""
        try:
            data = json.loads(text)
            dialect, authorities = data["dialect"], data["authorities"]
            data["dialect"] = ReplicationSqlDialect(flavor=dialect["flavor"], version=tuple(dialect["version"]))
            data["offsets"], data["system_offsets"] = tuple(data["offsets"]), tuple(data["system_offsets"])
            data["authorities"] = authorities if authorities is None else tuple(Authority(*e) for e in authorities)
            return cls(**{name: value for name, value in data.items() if name in cls.__dataclass_fields__})
        except LookupError, TypeError, ValueError:
            return None


def read_values(server: AdminServerConnection) -> Behaviour:
    """Read only a server's variables and time zones. Raises ServerError."""
    variables = server.variables((*VARIABLE_NAMES, "system_time_zone", "have_ssl", "wsrep_on", "read_only"))
    for name in ("init_connect", "mandatory_roles"):
        if variables.get(name):  # SHOW VARIABLES cuts long values.
            variables[name] = str(server.rows(f"SELECT @@GLOBAL.{name}")[0][0])
    zone, system_offsets = variables["time_zone"], _read_offsets(server, SYSTEM_ZONE)
    return Behaviour(
        address=server.address,
        dialect=server.get_sql_dialect(),
        variables=variables,
        offsets=system_offsets if zone == SYSTEM_ZONE else _read_offsets(server, zone),
        system_offsets=system_offsets,
        has_named_zones=bool(_read_offsets(server, _COMMON_ZONE, weeks=1)),
    )


def read_behaviour(server: AdminServerConnection) -> Behaviour:
    """Read a server. Raises ServerError."""
    values = read_values(server)
    if "have_ssl" in values.variables:
        has_tls = values.variables["have_ssl"] == "YES"
    else:
        has_tls = any(server.show_global_values("STATUS LIKE 'Ssl_server_not_after'").values())
    plugins = server.rows(_PLUGINS_SQL)
    return replace(
        values,
        has_tls=has_tls,
        active_plugins={name: library or "" for name, status, library in plugins if status == "ACTIVE"},
        disabled_plugins={name for name, status, _ in plugins if status == "DISABLED"},
        used_plugins=_read_used_plugins(server, values.dialect),
        authorities=list_authorities(server.list_certificates()),
    )


def _read_offsets(server: AdminServerConnection, zone: str, *, weeks: int = 53) -> Offsets:
    first = date(datetime.now(UTC).year, 1, 1)
    days = (f"'{first + timedelta(weeks=week)}'" for week in range(weeks))
    minutes = ", ".join(f"TIMESTAMPDIFF(MINUTE, {day}, CONVERT_TZ({day}, '+00:00', {quoted(zone)}))" for day in days)
    found = server.rows(f"SELECT CONCAT_WS(' ', {minutes}) AS minutes")[0][0]
    return tuple(map(int, (found or "").split()))


def _read_used_plugins(server: AdminServerConnection, dialect: ReplicationSqlDialect) -> set[str]:
    with suppress(ServerRefusedError):
        if not dialect.is_mariadb:
            query = f"SELECT DISTINCT plugin FROM mysql.user WHERE account_locked = 'N' AND {_NOT_LOCAL_ROOT_SQL}"  # noqa: S608
            return {plugin for (plugin,) in server.rows(query)}
        rows = server.rows(f"SELECT priv FROM mysql.global_priv WHERE {_NOT_LOCAL_ROOT_SQL}")  # noqa: S608
        accounts = [each for (text,) in rows if not (each := json.loads(text)).get("account_locked")]
        return {method.get("plugin", "") for each in accounts for method in (each, *each.get("auth_or", ()))}
    return set()


class VariablesDigest:
    """Notices a change of the compared variables with one SELECT, which costs far less than a reading."""

    def __init__(self) -> None:
        self.value: object = None
        self._query = ""
        self._started: int | None = None

    def refresh(self, server: AdminServerConnection, started: int) -> None:
        """Update `value` for the server that has run since `started`. Raises ServerError."""
        if started != self._started:
            names = ", ".join(f"@@GLOBAL.{name}" for name in server.variables(VARIABLE_NAMES) if name.isidentifier())
            self._query, self._started = f"SELECT CONCAT_WS('|', {names}) AS settings", started
        try:
            self.value = started, hash(server.rows(self._query)[0][0])
        except ServerRefusedError:
            if not server.is_connected:
                raise
            self.value = started
