"""What a member of the last released version makes of today's commands: what they mean, or nothing.

While a cluster is upgraded member by member, old ones apply what new ones propose. A field that they do not know they
would pass over, and come to another state: so it has to raise the version, at which they stop and say so.
"""

from collections.abc import Iterator

import pytest
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from kingbus.base.pb.command_pb2 import Command
from kingbus.relay.state.command import version_needed
from tests.support.public_names import RELEASED

RELEASED_VERSION = 20
KNOWN = {name for path in RELEASED.glob("*.fields") for name in path.read_text(encoding="utf-8").split()}
"""The fields of commands that the last release knows."""


def new_fields(of: Descriptor, path: tuple[FieldDescriptor, ...] = ()) -> Iterator[list[str]]:
    """The way to each field that is not released, by names, from a command on."""
    for field in of.fields:
        way = (*path, field)
        if field.full_name not in KNOWN:
            yield [each.name for each in way]
        elif field.message_type not in (None, *(each.containing_type for each in way)):
            yield from new_fields(field.message_type, way)


def command_with(way: list[str]) -> Command:
    """One in which only this field says anything."""
    command = Command()
    at: Message = command
    for name in way[:-1]:
        inner = getattr(at, name)
        at = inner if isinstance(inner, Message) else inner.add()
        at.SetInParent()
    field = at.DESCRIPTOR.fields_by_name[way[-1]]
    value = getattr(at, field.name)
    if isinstance(value, Message):
        value.SetInParent()
    elif hasattr(value, "add"):
        value.add()
    elif hasattr(value, "append"):
        value.append("1")
    else:
        setattr(at, field.name, type(value)(b"1" if isinstance(value, bytes) else 1))
    return command


@pytest.mark.parametrize("way", list(new_fields(Command.DESCRIPTOR)), ids=".".join)
def test_raft_command_fields_added_since_the_last_release_require_a_newer_version(way: list[str]) -> None:
    """Or it stops at it; a new field has to be thought of in `version_needed`."""
    assert version_needed(command_with(way)) > RELEASED_VERSION
