"""Compares a candidate's behaviour with the primary's, and words the warning and its remedy. No I/O.

A variable that only one of the two releases has is not compared.
"""

import hashlib
import math
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus.base.texts import escape_and_truncate, escape_to_one_line
from kingbus.mysql.servers.behaviour.reading import SYSTEM_ZONE, Behaviour, Offsets
from kingbus.mysql.servers.behaviour.table import SETTINGS, Rule, Setting
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted

_SHOWN_VALUE_CHARS_MAX: Final = 200
HIDDEN_PREFIX: Final = "hidden:"
_OBSOLETE_TLS_VERSIONS: Final = frozenset(("TLSv1", "TLSv1.0", "TLSv1.1"))
_NATIVE_PLUGIN: Final = "mysql_native_password"
_MODES_BEFORE_MYSQL_8: Final = frozenset(
    (
        *("DB2", "MAXDB", "MSSQL", "MYSQL323", "MYSQL40", "ORACLE", "POSTGRESQL"),
        *("NO_AUTO_CREATE_USER", "NO_FIELD_OPTIONS", "NO_KEY_OPTIONS", "NO_TABLE_OPTIONS"),
    )
)
_PLAIN_VALUE: Final = r"""(?:\w+|'[\w ,:+/-]*'|"[\w ,:+/-]*")"""
_PLAIN_ASSIGNMENT: Final = (
    rf"(?:NAMES\s+{_PLAIN_VALUE}(?:\s+COLLATE\s+{_PLAIN_VALUE})?"
    rf"|(?:SESSION\s+|@@(?:SESSION\.)?)?\w+\s*=\s*{_PLAIN_VALUE})"
)
_SETS_SYSTEM_VARIABLES: Final = re.compile(rf"(?i)SET\s+{_PLAIN_ASSIGNMENT}(?:\s*,\s*{_PLAIN_ASSIGNMENT})*")
"""A statement of `init_connect` that can contain no secret."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Difference:
    """One thing that a candidate does otherwise, and what mends it there."""

    name: str
    text: str
    statement: str = field(default="", repr=False)
    value: str = field(default="", repr=False)
    """What `statement` assigns to a variable."""
    is_secret: bool = False
    """Whether `statement` must not be shown."""
    options: Mapping[str, str] = field(default_factory=dict)
    """The lines for my.cnf, as the server would read them."""
    lasts: bool = False
    """Whether `statement` outlasts a restart."""
    by_hand: str = ""
    """What the operator has to do first, or instead."""
    suits_empty_server: bool = True
    """Whether a server without the primary's data starts with `options`."""


def find_differences(primary: Behaviour, candidate: Behaviour) -> list[Difference]:
    """List the differences, in the order in which their statements must run."""
    variables = filter(None, (compare_setting(each, primary, candidate) for each in SETTINGS))
    return [*_compare_facilities(primary, candidate), *_compare_plugins(primary, candidate), *variables]


def hide_secrets(server: Behaviour) -> Behaviour:
    """Replace an `init_connect` that may contain a secret by a checksum, which is too short to reveal it."""
    statements = _split_statements(server.variables.get("init_connect", ""))
    if all(map(_SETS_SYSTEM_VARIABLES.fullmatch, statements)) or statements[0].startswith(HIDDEN_PREFIX):
        return server
    checksum = hashlib.sha256(";".join(statements).encode()).hexdigest()[:4]
    return replace(server, variables={**server.variables, "init_connect": HIDDEN_PREFIX + checksum})


def describe_differences(primary: str, candidate: str, found: Sequence[Difference]) -> str:
    texts = "; ".join(each.text for each in found)
    return f"after a failover, {candidate} would not behave as {primary} does: {texts}"


def describe_remedy(candidate: str, found: Sequence[Difference]) -> str:
    """Say how to mend the differences. The statements come last, so that they can be pasted."""
    steps = list(dict.fromkeys(each.by_hand for each in found if each.by_hand))
    if lines := format_option_lines([each for each in found if not each.lasts]):
        needs_restart = any(each.options and not each.statement for each in found)
        steps.append(f"add {lines} to the my.cnf of {candidate}{', and restart it' if needs_restart else ''}")
    shown = [each for each in found if each.statement and not each.is_secret]
    if names := [each.name for each in shown if not (each.lasts or each.options)]:
        steps.append(f"have its init_file set {', '.join(names)}, for which there is no option")
    if shown:
        steps.append(f"at {candidate}: {'; '.join(each.statement for each in shown)}")
    return escape_to_one_line("; then ".join(steps))


def format_option_lines(found: Sequence[Difference]) -> str:
    return ", ".join(f"`{name} = {value}`" for each in found for name, value in each.options.items())


def _compare_facilities(primary: Behaviour, candidate: Behaviour) -> Iterator[Difference]:
    if primary.has_tls and not candidate.has_tls:
        by_hand = f"give {candidate.address} a certificate with ssl_cert and ssl_key in its my.cnf, and restart it"
        yield Difference(name="TLS", text="it offers no TLS", by_hand=by_hand)
    wanted, present = primary.authorities, candidate.authorities
    if wanted and present is not None and not any(a.is_same(b) for a in wanted for b in present):
        name = _show(wanted[0].name)
        by_hand = f"give {candidate.address} a certificate of {name} with ssl_cert and ssl_key, and restart it"
        text = f"its certificate is not from the authority {name}"
        yield Difference(name="certificate authority", text=text, by_hand=by_hand)
    if primary.has_named_zones and not candidate.has_named_zones:
        yield Difference(name="named time zones", text="it knows no named time zones", by_hand=_load_zones(primary))


def _load_zones(primary: Behaviour) -> str:
    """Advise a load at the primary, because one at a replica would give it errant transactions."""
    command = "mariadb-tzinfo-to-sql" if primary.dialect.is_mariadb else "mysql_tzinfo_to_sql"
    client = "mariadb" if primary.dialect.is_mariadb else "mysql"
    return (
        f"load the time zones at {primary.successor or primary.address}, from where they replicate "
        f"(`{command} /usr/share/zoneinfo | {client} mysql`)"
    )


def _compare_plugins(primary: Behaviour, candidate: Behaviour) -> Iterator[Difference]:
    for name in sorted((primary.active_plugins.keys() - candidate.active_plugins.keys()) & {*primary.used_plugins}):
        found = Difference(name=name, text=f"it refuses the accounts that log in with the plugin {name}")
        library = primary.active_plugins[name]
        if name in candidate.disabled_plugins:
            yield replace(found, options={name: "ON"}, suits_empty_server=name == _NATIVE_PLUGIN)
        elif not library:
            writer = primary.successor or primary.address
            by_hand = f"give the accounts that use {name} another plugin, with ALTER USER at {writer}"
            yield replace(found, by_hand=by_hand)
        elif candidate.dialect.is_mariadb:
            yield replace(found, statement=f"INSTALL PLUGIN {name} SONAME {quoted(library)}", lasts=True)
        else:  # super_read_only refuses INSTALL PLUGIN.
            yield replace(found, options={"plugin_load_add": _option_value(library)}, suits_empty_server=False)


def compare_setting(setting: Setting, primary: Behaviour, candidate: Behaviour) -> Difference | None:
    wanted, present = _look_up(setting, primary), _look_up(setting, candidate)
    if wanted is None or present is None:
        return None
    match setting.name:
        case "time_zone":
            return _compare_time_zone(setting, primary, candidate)
        case "init_connect":
            return _compare_init_connect(setting, primary, candidate)
        case "tls_version":
            return _compare_tls_versions(setting, primary, candidate)
        case "sql_mode":
            wanted, present = (_keep_shared_modes(each, primary, candidate) for each in (wanted, present))
        case "character_set_server" | "collation_server":
            wanted, present = (_spell_charset(each, candidate.dialect) for each in (wanted, present))
        case "auto_increment_increment" | "auto_increment_offset" if primary.variables.get("wsrep_on") == "ON":
            return None  # Galera sets them by the size of its cluster.
        case "auto_increment_offset" if primary.variables["auto_increment_increment"] == "1":
            return None  # It has no effect.
    if _is_as_good(setting.rule, wanted, present):
        return None
    found = build_difference(setting, candidate, wanted, _contrast(setting.name, wanted, present))
    if obstacle := _find_obstacle(setting, wanted, candidate):
        # An empty server before MySQL 8 can still change how it stores table names.
        is_open = setting.name == "lower_case_table_names" and not candidate.dialect.supports_set_persist
        return replace(found, statement="", lasts=True, by_hand=obstacle, suits_empty_server=is_open)
    return found


def _look_up(setting: Setting, server: Behaviour) -> str | None:
    return server.variables.get(setting.name, server.variables.get(setting.former_name))


def _is_as_good(rule: Rule, wanted: str, present: str) -> bool:
    def amount(value: str) -> float:
        if rule is Rule.AT_LEAST_OR_UNLIMITED and value == "0":
            return math.inf
        return int({"ON": "1", "OFF": "0"}.get(value, value))

    if rule is Rule.SAME:
        return wanted == present
    return amount(present) <= amount(wanted) if rule is Rule.AT_MOST else amount(present) >= amount(wanted)


def _find_obstacle(setting: Setting, wanted: str, candidate: Behaviour) -> str:
    """Say what to do if neither a statement nor a line in my.cnf is enough, or return ""."""
    address, dialect = candidate.address, candidate.dialect
    if setting.name == "lower_case_table_names":
        return f"initialize {address} anew with `{setting.name} = {wanted}` in its my.cnf, and seed it"
    if setting.name == "require_secure_transport" and wanted == "ON" and not candidate.has_tls:
        return f"switch {setting.name} on once {address} offers TLS"
    family, since = ("_uca1400_", (10, 10)) if dialect.is_mariadb else ("_0900_", (8,))
    if setting.name == "collation_server" and family in wanted and dialect.version < since:
        return f"upgrade {address}, whose release lacks {wanted}"
    return ""


def _keep_shared_modes(value: str, primary: Behaviour, candidate: Behaviour) -> str:
    is_mixed = primary.dialect.supports_set_persist != candidate.dialect.supports_set_persist
    unshared = {*_MODES_BEFORE_MYSQL_8, "TIME_TRUNCATE_FRACTIONAL"} if is_mixed else set()
    return ",".join(mode for mode in value.split(",") if mode not in unshared)


def _spell_charset(value: str, dialect: ReplicationSqlDialect) -> str:
    """Name the three-byte UTF-8 as this release does."""
    is_renamed = dialect.version >= ((10, 6) if dialect.is_mariadb else (8, 0, 30))
    return re.sub(r"^utf8(?:mb3)?(?=_|$)", "utf8mb3" if is_renamed else "utf8", value)


def _compare_time_zone(setting: Setting, primary: Behaviour, candidate: Behaviour) -> Difference | None:
    if primary.offsets == candidate.offsets:
        return None
    text = f"time_zone is {_describe_zone(candidate)}, not {_describe_zone(primary)}"
    zone, address = primary.variables["time_zone"], candidate.address
    if zone == SYSTEM_ZONE and primary.offsets != candidate.system_offsets:
        if len(set(primary.offsets)) == 1:
            return build_difference(setting, candidate, format_offset(primary.offsets[0]), text)
        owner = "former primary" if primary.successor else "primary"
        by_hand = f"give the machine of {address} the time zone of the {owner}'s machine, and restart the server"
        if candidate.variables["time_zone"] != SYSTEM_ZONE:
            by_hand += " with time_zone set to SYSTEM"
        return Difference(name=setting.name, text=text, by_hand=by_hand)
    if zone == candidate.variables["time_zone"]:
        by_hand = f"{_load_zones(primary)}, and restart the server whose rules were outdated"
        return Difference(name=setting.name, text=text, by_hand=by_hand)
    is_named = zone != SYSTEM_ZONE and not zone.startswith(("+", "-"))
    found = build_difference(setting, candidate, zone, text)
    return replace(found, suits_empty_server=not is_named)


def _describe_zone(server: Behaviour) -> str:
    zone = server.variables["time_zone"]
    return zone if zone.startswith(("+", "-")) else f"{_show(zone)} ({_format_offsets(server.offsets)})"


def _format_offsets(offsets: Offsets) -> str:
    return " and ".join(map(format_offset, sorted(set(offsets)))) or "unknown"


def format_offset(minutes: int) -> str:
    return f"{'-' if minutes < 0 else '+'}{abs(minutes) // 60:02}:{abs(minutes) % 60:02}"


def _compare_tls_versions(setting: Setting, primary: Behaviour, candidate: Behaviour) -> Difference | None:
    wanted, present = ({*re.findall(r"TLSv[\d.]+", each.variables[setting.name])} for each in (primary, candidate))
    if primary.dialect.version != candidate.dialect.version:
        wanted -= _OBSOLETE_TLS_VERSIONS  # Later releases drop them.
    if not (primary.has_tls and candidate.has_tls and (lacked := wanted - present)):
        return None
    return build_difference(
        setting, candidate, ",".join(sorted(wanted | present)), f"it refuses {', '.join(sorted(lacked))}"
    )


def _compare_init_connect(setting: Setting, primary: Behaviour, candidate: Behaviour) -> Difference | None:
    wanted, present = primary.variables[setting.name], candidate.variables[setting.name]
    statements = _split_statements(wanted)
    if statements == _split_statements(present):
        return None
    found = build_difference(setting, candidate, wanted, "init_connect runs other statements")
    if all(map(_SETS_SYSTEM_VARIABLES.fullmatch, statements)):
        return found
    by_hand = f"give {candidate.address} the value of `SELECT @@GLOBAL.init_connect` at {primary.address}"
    found = replace(found, is_secret=True, options={}, by_hand=by_hand)
    if all(each[:4].upper().rstrip() == "SET" for each in statements):
        return found
    return replace(found, statement="", by_hand=f"{by_hand}, unless that writes, which ends logins at a replica")


def _split_statements(text: str) -> list[str]:
    return [each.strip() for each in text.split(";") if each.strip()]


def _contrast(name: str, wanted: str, present: str) -> str:
    if name != "sql_mode":
        return f"{name} is {_show(present)}, not {_show(wanted)}"
    own, theirs = ({*each.split(",")} - {""} for each in (present, wanted))
    parts = (("lacks", theirs - own), ("has", own - theirs))
    return "sql_mode " + " and ".join(f"{verb} {','.join(sorted(modes))}" for verb, modes in parts if modes)


def _show(value: str) -> str:
    return escape_and_truncate(value, _SHOWN_VALUE_CHARS_MAX) or "empty"


def build_difference(setting: Setting, candidate: Behaviour, value: str, text: str) -> Difference:
    dialect, is_dynamic = candidate.dialect, setting.is_dynamic(candidate.dialect)
    name = setting.name if setting.name in candidate.variables else setting.former_name
    lasts = is_dynamic and dialect.supports_set_persist and setting.can_persist
    option = "default_time_zone" if setting.name == "time_zone" else setting.name
    return Difference(
        name=setting.name,
        text=text,
        statement=format_assignment("PERSIST" if lasts else "GLOBAL", name, value) if is_dynamic else "",
        value=value,
        options={option: _option_value(value)} if setting.has_option else {},
        lasts=lasts,
        suits_empty_server=not setting.may_prevent_start,
    )


def format_assignment(scope: str, name: str, value: str) -> str:
    return f"SET {scope} {name} = {'NULL' if name == 'enforce_storage_engine' and not value else _sql_value(value)}"


def _sql_value(value: str) -> str:
    """Format a value so that it means the same with and without NO_BACKSLASH_ESCAPES."""
    if value in {"ON", "OFF"} or re.fullmatch(r"[0-9]+", value):
        return value
    return quoted(value) if value.isprintable() and "\\" not in value else f"_utf8mb4 X'{value.encode().hex()}'"


def _option_value(value: str) -> str:
    if re.fullmatch(r"[\w.-]+", value):
        return value
    escapes: dict[str, str | int | None] = {"\\": "\\\\", '"': '\\"', "\n": "\\n", "\r": "\\r", "\t": "\\t"}
    return f'"{value.translate(str.maketrans(escapes))}"'
