"""Parsers for the values of individual configuration keys, such as durations, sizes and addresses.
Each parser raises ValueError with a message for the user.
"""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Annotated

from pydantic import BeforeValidator, ValidationInfo

from kingbus.base.errors import ConfigError
from kingbus.base.inputs.addresses import (
    DEFAULT_LISTENER_PORT,
    DEFAULT_METRICS_PORT,
    INVALID_HOST_MESSAGE,
    SOURCE_PORT,
    Address,
    MemberUrl,
    is_valid_host,
    validate_host_name,
)
from kingbus.base.inputs.archive_locations import ArchiveLocation
from kingbus.base.inputs.logins import (
    PASSWORD_IN_NAME_MESSAGE,
    USER_CHARACTERS_MAX,
    USER_NAME_PATTERN,
    name_contains_password,
)
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.inputs.units import format_size, parse_duration, parse_size
from kingbus.base.inputs.values import (
    is_off_or_synonym,
    may_contain_password,
    parse_choice,
    parse_comma_separated_list,
    parse_integer,
    quote_unless_password,
)
from kingbus.base.log import LOG_LEVELS
from kingbus.base.membership.cluster import parse_initial_cluster
from kingbus.base.membership.errors import MembershipError
from kingbus.base.membership.member import check_member_name
from kingbus.relay.state.configuration import CHANNEL_NAME_PATTERN, CHANNEL_NAME_RULE_TEXT

GIGABYTE = 1 << 30
SIZE_SETTING_BYTES_MAX = 1 << 60
_HOST_PATTERN = r"[A-Za-z0-9._-]{1,253}|[0-9A-Fa-f:.]{2,45}"

MemberNamesAndUrls = tuple[tuple[str, tuple[str, ...]], ...]


def parse_scalar_as_text(value: object) -> str:
    """Convert a scalar value to text, refusing booleans, lists and sections."""
    if isinstance(value, bool) or value is None or not isinstance(value, (str, int, float)):
        raise ValueError("must be a single value")
    return str(value)


def parse_member_name(value: object) -> str:
    text = parse_scalar_as_text(value)
    try:
        check_member_name(text)
    except MembershipError as error:
        raise ValueError(error.explain()) from None
    return text


def parse_positive_duration(value: object, *, needs_unit: bool = False) -> float:
    seconds = parse_duration(value, needs_unit=needs_unit)
    if seconds <= 0:
        raise ValueError("the duration must be more than 0")
    return seconds


def read_duration_with_unit(value: object) -> float:
    """Parse a configured duration into seconds, refusing a number without a unit.

    This is used where a bare number would be misread. etcd users expect Raft timers in milliseconds, and a retention of
    `7`, meant as days, would delete data after seven seconds.
    """
    return parse_positive_duration(value, needs_unit=True)


def read_optional_duration(value: object) -> float | None:
    return None if is_off_or_synonym(value) else read_duration_with_unit(value)


def read_duration_or_off(value: object) -> float | None:
    """Read a duration of at least a second, or return None for `off` and for 0."""
    seconds = 0 if is_off_or_synonym(value) else parse_duration(value)
    if 0 < seconds < 1:
        raise ValueError("the duration must be at least 1s, or off")
    return seconds or None


def read_batch_interval(value: object) -> float:
    """Parse the `batch-interval` setting into seconds. `off` and 0 return 0; any other value needs a unit and must be
    at most 100ms.
    """
    if is_off_or_synonym(value) or not parse_duration(value):
        return 0.0
    seconds = read_duration_with_unit(value)
    if seconds > parse_duration(longest := "100ms"):
        raise ValueError(f"the batch interval must be at most {longest}")
    return seconds


def read_channel_name(value: object) -> str:
    text = parse_scalar_as_text(value)
    if not CHANNEL_NAME_PATTERN.fullmatch(text):
        raise ValueError(f"must be {CHANNEL_NAME_RULE_TEXT}")
    return text


def read_user_name(value: object) -> str:
    text = parse_scalar_as_text(value)
    if not re.fullmatch(USER_NAME_PATTERN, text):
        raise ValueError(f"must be a name of up to {USER_CHARACTERS_MAX} letters, digits and _ . @ -")
    return text


def read_source_account(value: object) -> str:
    text = parse_scalar_as_text(value)
    if name_contains_password(text, None):
        raise ValueError(PASSWORD_IN_NAME_MESSAGE)
    if not re.fullmatch(r"[^\x00]{1,128}", text):
        raise ValueError("must name an account at the source")
    return text


def read_table_patterns(value: object) -> tuple[str, ...]:
    """Read patterns of tables from a list, or from one text with commas between them."""
    items = value if isinstance(value, (list, tuple)) else [value]
    return tuple(TablePatterns.parse(",".join(map(parse_scalar_as_text, items))).texts)


def _read_address(value: object, *, port: int, listens: bool = False, any_host: bool = False) -> Address:
    if not isinstance(value, Address):
        value = Address.parse_user_input(parse_scalar_as_text(value), port=port, listens=listens)
    if not any_host:
        validate_host_name(value.host)
    return value


def _require_nonzero_port(address: Address) -> Address:
    if address.port == 0:
        raise ValueError("needs a port")
    return address


def read_metrics_address(value: object) -> Address:
    return _read_address(value, port=DEFAULT_METRICS_PORT, listens=True)


def read_listener_address(value: object) -> Address:
    return _require_nonzero_port(_read_address(value, port=DEFAULT_LISTENER_PORT, listens=True))


def read_source_address(value: object, *, any_host: bool = False) -> Address:
    if isinstance(value, list) or (isinstance(value, str) and "," in value):
        raise ValueError("the source address must be one HOST:PORT; list several addresses under the key addrs")
    return _require_nonzero_port(_read_address(value, port=SOURCE_PORT, any_host=any_host))


def read_advertised_address(value: object) -> Address | None:
    """Parse the address that a node advertises to replicas, given as `HOST:PORT` or `HOST`. A missing port is returned
    as 0, which stands for the port on which the node listens.
    """
    if value is None or value == "":
        return None
    text = parse_scalar_as_text(value).strip()
    is_host = ":" not in text or text.endswith("]") or (text.count(":") > 1 and text[0] != "[")
    if is_host:
        text = f"[{text.strip('[]')}]:0" if ":" in text else f"{text}:0"
    address = _read_address(text, port=0)
    if not re.fullmatch(_HOST_PATTERN, address.host):
        raise ValueError("the advertised address must be HOST or HOST:PORT")
    if address.is_wildcard:
        raise ValueError("must be an address that replicas can reach, not a wildcard")
    return address


def _require_valid_host(url: MemberUrl) -> MemberUrl:
    validate_host_name(url.address.host)
    return url


def parse_http_url(value: object) -> MemberUrl:
    return (
        value
        if isinstance(value, MemberUrl)
        else _require_valid_host(MemberUrl.parse(parse_scalar_as_text(value), secure=True))
    )


def parse_host_list(value: object) -> tuple[str, ...]:
    """Read host names and addresses from a list, or from one text with commas between them."""
    hosts = tuple(parse_comma_separated_list(value))
    for host in hosts:
        if not re.fullmatch(_HOST_PATTERN, host) or not is_valid_host(host):
            raise ValueError(f"{quote_unless_password(host)} is not a host name or an IP address")
    return hosts


def read_peer_url(value: object, info: ValidationInfo) -> MemberUrl:
    """Parse the `peer-url` setting. A node that is joining a cluster may give a wildcard address such as 0.0.0.0,
    because the cluster learns the real address from the join request.
    """
    if isinstance(value, MemberUrl):
        return value
    return _require_valid_host(
        MemberUrl.parse(parse_scalar_as_text(value), wildcard=bool((info.context or {}).get("joins")))
    )


def make_size_parser(bare_unit: int, size_max: int = SIZE_SETTING_BYTES_MAX) -> Callable[[object], int]:
    def convert(value: object) -> int:
        size = parse_size(value, bare_unit=bare_unit)
        if size <= 0:
            raise ValueError("the size must be more than 0")
        if size > size_max:
            unit = "; a number without a unit is in GB" if bare_unit == GIGABYTE else ""
            raise ValueError(f"the size must be at most {format_size(size_max)}{unit}")
        return size

    return convert


def read_optional_size(value: object) -> int | None:
    return None if is_off_or_synonym(value) else make_size_parser(1)(value)


def read_path(value: object) -> Path:
    text = parse_scalar_as_text(value)
    if not text:
        raise ValueError("the path must not be empty")
    if "\0" in text:
        raise ValueError("the path contains a NUL character, so no file can have this name")
    try:
        return Path(text).expanduser()
    except RuntimeError:
        raise ValueError("the path begins with ~, but that home directory is not known") from None


def read_optional_path(value: object) -> Path | None:
    return None if value is None or value == "" else read_path(value)


def parse_source_address_list(value: object) -> tuple[Address, ...]:
    """Read source addresses from a list, or from one text with commas between them."""
    found = parse_comma_separated_list(value)
    # Only the first source address must have a valid host name. A bad name in a fallback address causes just a warning,
    # so that existing configurations with such a typo still start.
    return tuple(read_source_address(each, any_host=at > 0) for at, each in enumerate(found))


def read_initial_cluster(value: object) -> MemberNamesAndUrls:
    """Parse the `initial-cluster` setting into (member name, peer URLs) pairs. The value may be the text
    `name=url,name=url`, a YAML list, or a YAML mapping from name to URL.
    """
    if value in ("", []):
        return ()
    parts = [each for part in _flatten_member_entries(value) for each in parse_comma_separated_list(part)]
    if any("@" in part.partition("://")[2] or ("@" in part and "=" not in part) for part in parts):
        raise ValueError("each member must be written as name=http://HOST:PORT, without a user or a password")
    try:
        members = parse_initial_cluster(",".join(re.sub(r"\s*=\s*", "=", part) for part in parts))
    except ConfigError as error:
        problems = (
            f"{problem.message} ({problem.invalid_value})"
            if problem.invalid_value and not may_contain_password(str(problem.invalid_value))
            else problem.message
            for problem in error.problems
        )
        raise ValueError("; ".join(problems)) from None
    for url in (url for _, urls in members for url in urls):
        if not is_valid_host(MemberUrl.parse(url).address.host):
            raise ValueError(f"{url}: {INVALID_HOST_MESSAGE}")
    return members


def _flatten_member_entries(value: object) -> list[object]:
    if isinstance(value, dict):
        return [f"{name}={url}" for name, urls in value.items() for url in parse_comma_separated_list(urls)]
    if isinstance(value, list):
        return [part for each in value for part in _flatten_member_entries(each)]
    return [value]


def read_log_level(value: object) -> str:
    return parse_choice(value, tuple(LOG_LEVELS))


def read_start_from(value: object) -> str:
    """Parse the `start-from` setting, which says where replication from the source begins. The keywords `earliest` and
    `now` are lowercased; a GTID set or binlog file name is returned unchanged.
    """
    text = parse_scalar_as_text(value)
    return text.lower() if text.lower() in {"earliest", "now"} else text


IntegerSetting = Annotated[int, BeforeValidator(parse_integer)]
DurationWithUnit = Annotated[float, BeforeValidator(read_duration_with_unit)]
MemberNameSetting = Annotated[str, BeforeValidator(parse_member_name)]
TextSetting = Annotated[str, BeforeValidator(parse_scalar_as_text)]
DurationSetting = Annotated[float, BeforeValidator(parse_positive_duration)]


def parse_archive_location(value: object) -> str:
    return ArchiveLocation.parse(parse_scalar_as_text(value)).text


def parse_webhook_url(value: object) -> str:
    text = parse_scalar_as_text(value)
    if not re.fullmatch(r"https?://[^\s/@?#]+(/[^\s#@]*)?", text):
        raise ValueError("must be http://HOST:PORT/PATH or https://HOST:PORT/PATH")
    return text
