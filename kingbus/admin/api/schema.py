"""The base classes and shared field types of the admin API's bodies and replies.

Each model lies beside its operation, or in its package's `models` if several modules use it. Field names and types must
stay compatible. Spellings such as `peer_url`, `peerURLs`, `mysql_addr` and `slaves` belong to the HTTP interface only:
they appear in the models and in the strings of routes. In replies, ids are lower-case hexadecimal text, unknown values
are null, lists are never null, GTID sets are on one line, and times are RFC 3339 in UTC.
"""

from datetime import UTC, datetime
from functools import partial
from typing import Annotated, Any, Literal, get_args, get_origin

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, ValidationInfo, field_validator

from kingbus.base.inputs.addresses import DEFAULT_LISTENER_PORT, SOURCE_PORT, Address, validate_host_name
from kingbus.base.inputs.logins import PASSWORD_TOO_LONG_MESSAGE, SOURCE_PASSWORD_BYTES_MAX, is_password_too_long
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.inputs.units import parse_whole_seconds
from kingbus.base.inputs.values import parse_choice, parse_integer, quote_unless_password

# These are MySQL's limits. A user with a longer name or password could never log in.
PASSWORD_CHARACTERS_MAX = 256
CHANNEL_CHARACTERS_MAX = 32
# The maximum number of server addresses that can be configured for one replication source. A longer list is probably an
# input error.
ADDRESSES_MAX = 16
# This limit keeps a GTID set well within a request body, which has at most 1 MiB.
GTID_SET_CHARACTERS_MAX = 512 << 10


def member_id_text(member_id: int) -> str:
    """Format a member id as lower-case hexadecimal. The id 0, meaning no member, becomes `""`."""
    return f"{member_id:x}" if member_id else ""


def time_text(seconds: float | None) -> str | None:
    """Format a Unix time as RFC 3339 in UTC. Return None for an unknown time (None or 0)."""
    if not seconds:
        return None
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="seconds").replace("+00:00", "Z")


def _validate_host_port(value: object, info: ValidationInfo, *, listens: bool = False) -> str:
    """Validate a `host:port` value and return it in normal form, or raise ValueError.

    The host name is not checked if the Pydantic validation context lists the value as an address that the cluster has
    already saved.
    """
    if not isinstance(value, str):
        raise ValueError("must be host:port")  # noqa: TRY004 - pydantic collects ValueErrors
    try:
        port = DEFAULT_LISTENER_PORT if listens else SOURCE_PORT
        address = Address.parse_user_input(value, port=port, listens=listens)
        if value not in (info.context or ()):
            validate_host_name(address.host)
    except ValueError as error:
        raise ValueError(f"must be host:port ({quote_unless_password(value)}: {error})") from None
    if address.port == 0:
        raise ValueError(f"must be host:port ({quote_unless_password(value)}: needs a port)")
    return str(address)


HostPort = Annotated[str, BeforeValidator(_validate_host_port)]
ListenAddress = Annotated[str, BeforeValidator(partial(_validate_host_port, listens=True))]
# These validators accept the configuration file's spellings as well as plain JSON values.
INTEGER_VALIDATOR = BeforeValidator(parse_integer)
DURATION_VALIDATOR = BeforeValidator(parse_whole_seconds)


class Body(BaseModel):
    """The base class of admin API request bodies. Unknown fields are rejected, so that a misspelled field is not
    silently ignored.
    """

    model_config = ConfigDict(extra="forbid", hide_input_in_errors=True)

    @field_validator("*", mode="before")
    @classmethod
    def _choice(cls, value: object, info: ValidationInfo) -> object:
        annotation = cls.model_fields[info.field_name or ""].annotation
        for each in (annotation, *get_args(annotation)) if isinstance(value, str) else ():
            if get_origin(each) is Literal:
                return parse_choice(value, get_args(each))
        return value


class OfChannel(Body):
    """The base class of requests that apply to one replication channel. An empty `channel` means the
    default channel.
    """

    channel: Annotated[str, Field(max_length=CHANNEL_CHARACTERS_MAX)] = ""


def _check_password_bytes(value: object) -> object:
    if isinstance(value, str) and is_password_too_long(value):
        raise ValueError(PASSWORD_TOO_LONG_MESSAGE)
    return value


PasswordAtSource = Annotated[str, Field(max_length=SOURCE_PASSWORD_BYTES_MAX), BeforeValidator(_check_password_bytes)]


def _parse_table_patterns(value: object) -> object:
    if isinstance(value, str):
        return list(TablePatterns.parse(value).texts)
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        return list(TablePatterns.from_patterns(value).texts)
    return value


Tables = Annotated[list[str], BeforeValidator(_parse_table_patterns)]


class Data(BaseModel):
    """The base class for the content of a reply's `data` field."""

    # Build each Pydantic model on first use, so that a node starts faster.
    model_config = ConfigDict(defer_build=True)


class Reply[T](BaseModel):
    """The JSON body of every successful admin API reply: the message `success`, and the result in `data`."""

    model_config = ConfigDict(defer_build=True)

    message: str = "success"
    data: T


class Failure(BaseModel):
    """The body of every error reply."""

    message: str
    hint: str | None = None


def dump_models(data: object) -> Any:
    """Return a model, or a list of models, as the plain data of a reply. Other data stays as it is."""
    if isinstance(data, list):
        return [dump_models(each) for each in data]
    return data.model_dump(by_alias=True) if isinstance(data, BaseModel) else data
