"""What a member of the last released version makes of today's commands: what they mean, or nothing.

While a cluster is upgraded member by member, old ones apply what new ones propose. A field that they do not know they
would pass over, and come to another state: so it has to raise the version, at which they stop and say so.
"""

from collections.abc import Iterator

import pytest
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from kingbus.pb.command_pb2 import Command, MemberAttributes, ServerConfig, SourceConfig, User, UserChanges
from kingbus.state.command import version_needed
from tests.support.relay_logs import UUID_A, BinlogFile, gtids, packets_of
from tests.support.state.applied_commands import Applied

RELEASED_VERSION = 3
RELEASED = {
    "Command": {*range(1, 10), 23, 27},
    "EventBatch": {*range(1, 25)},
    "GtidRun": {*range(1, 5)},
    "FileStart": {*range(1, 6)},
    "LastTransaction": {*range(1, 5)},
    "ReceiverSession": {*range(1, 12), 16, 17},
    "SourceConfig": {*range(1, 13), 18},
    "TlsOptions": {*range(1, 5)},
    "ServerConfig": {*range(1, 5), 27},
    "User": {*range(1, 5), 27},
    "UserChanges": {1, 2},
    "MemberAttributes": {*range(1, 6)},
    "Purge": {1, 2, 27, 28},
    "AcceptGap": {1, 2},
    "Channel": {1, 2},
    "ClusterKey": {1, 2},
    "Sealed": {1, 2, 3},
    "FileRow": {*range(1, 15), 27, 28, 29},
    "Gap": {1, 2},
    "OpenTransaction": {*range(1, 7)},
    "BatchRow": {*range(1, 14)},
    "RelayState": {*range(1, 28), 41, 61, 62, 63, 64},
}
"""The numbers of the fields that version knows."""

CARRIED = {"User.sha2_digest", "User.sha2_digest_of", "SourceConfig.semi_sync_awaits_founders"}
"""Stored and handed on unread by older members, who do without them."""
ONLY_STORED = {"ReceiverSession.differing"}
"""In no command."""


def name_of(field: FieldDescriptor) -> str:
    return f"{field.containing_type.name}.{field.name}"


def is_released(field: FieldDescriptor) -> bool:
    known = RELEASED.get(field.containing_type.name)
    return known is None or field.number in known  # the entries of a map have no more fields


def new_fields(of: Descriptor, path: tuple[FieldDescriptor, ...] = ()) -> Iterator[list[str]]:
    """The way to each field that is not released, by names, from a command on."""
    for field in of.fields:
        way = (*path, field)
        if not is_released(field):
            yield [each.name for each in way]
        elif field.message_type is not None and not field.message_type.GetOptions().map_entry:
            yield from new_fields(field.message_type, way)


def command_with(way: list[str]) -> tuple[Command, FieldDescriptor]:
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
    return command, field


@pytest.mark.parametrize("way", list(new_fields(Command.DESCRIPTOR)), ids=".".join)
def test_raft_command_fields_added_since_the_last_release_require_a_newer_version(way: list[str]) -> None:
    """Or it stops at it; a new field has to be thought of in `version_needed`, or here."""
    command, field = command_with(way)
    if name_of(field) in CARRIED | ONLY_STORED:
        assert version_needed(command) <= RELEASED_VERSION
    else:
        assert version_needed(command) > RELEASED_VERSION


def said(message: Message) -> Iterator[str]:
    """The names of all that a message says and an old member does not know."""
    for field, value in message.ListFields():
        if not is_released(field):
            yield name_of(field)
        elif field.message_type is not None and not field.message_type.GetOptions().map_entry:
            for each in [value] if isinstance(value, Message) else value:
                yield from said(each)


def test_replicated_state_omits_new_fields_while_an_old_member_is_in_the_cluster() -> None:
    """Its hash is made of what they know, too, whatever they are told while one of them is left."""
    applied = Applied()
    user = User(name="u", rights=["replication"], sha2_digest=b"1", sha2_digest_of=b"2")
    for command in (
        Command(member_attributes=MemberAttributes(member_id=1, command_version=3)),
        Command(server_config=ServerConfig(member_id=1, users=[user])),
    ):
        assert applied.apply(command).is_accepted
    cutter = applied.session()
    for number in (1, 2, 3):
        file = BinlogFile(f"binlog.00000{number}", UUID_A, gtids(f"a:1-{number - 1}" if number > 1 else ""))
        file.transaction(number)
        assert applied.batch(cutter, file, packets_of(file.events)).is_accepted
        assert applied.apply(Command(user_changes=UserChanges(users=[user]))).is_accepted
    assert applied.apply(Command(source_config=SourceConfig(semi_sync_awaits_founders=True))).is_accepted
    record = applied.state.to_record()
    assert set(said(record)) == CARRIED | {"RelayState.list_changes"}
    assert record.version <= RELEASED_VERSION
    assert not any(list(said(row)) for row in applied.state.files)

    hashed = applied.state.digest()
    applied.state.list_changes.drop_changes_before_index(applied.state.index + 1)  # old members note none
    assert applied.state.digest() == hashed
