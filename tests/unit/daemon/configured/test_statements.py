"""When a change of the members' files counts."""

import json

from kingbus.base.pb.command_pb2 import Command
from kingbus.base.security.secrets import ClusterKeyring, Secret
from kingbus.daemon.configured.statements import Note, Statement, digest, find_agreed
from kingbus.relay.state.relay_state import RelayState
from tests.support.state.applied_commands import Applied

KEYS = ClusterKeyring.generate_random_key()
OLD = Statement({"role": "read", "password": Secret("old-secret")})
NEW = Statement({"role": "read", "password": Secret("new-secret")})


def test_only_a_majority_of_the_voters_counts() -> None:
    assert find_agreed({1: NEW}, (1, 2, 3)) is None
    assert find_agreed({1: NEW, 2: OLD, 4: NEW}, (1, 2, 3)) is None
    assert find_agreed({1: NEW, 2: NEW}, (1, 2, 3, 4)) is None
    assert find_agreed({1: OLD, 2: NEW, 3: NEW}, (1, 2, 3)) == NEW


def test_files_without_the_section_remove_a_subject_only_all_together() -> None:
    silent = Statement(needs_all=True)
    assert find_agreed({1: silent, 2: Statement()}, (1, 2, 3)) is None
    assert find_agreed({1: silent, 2: silent, 3: silent}, (1, 2, 3)) == Statement()


def test_a_change_has_only_the_keys_that_differ_from_the_note() -> None:
    assert Note(said=OLD.digests).change_to(NEW).changed == {"password"}
    assert Note().change_to(NEW).changed == set()
    assert Note().change_to(Statement(NEW.values, is_news=True)).changed == {"role", "password"}


def test_a_refused_change_is_overtaken_by_a_later_change_of_the_log() -> None:
    note = Note(said=OLD.digests, refused=NEW.digests, refused_over="then")
    assert not note.is_overtaken(NEW, "then")
    assert note.is_overtaken(NEW, "later")
    assert not note.is_settled_for(OLD), "going back must clear the refusal"


def test_neither_an_offer_nor_a_note_shows_a_password_or_its_digest() -> None:
    sent = json.dumps(NEW.encode(KEYS))
    assert Statement.decode(json.loads(sent), KEYS) == NEW
    stored = Note(said=NEW.digests).seal("users.a", KEYS).SerializeToString()
    for text in ("new-secret", digest("new-secret")):
        assert text.encode() not in sent.encode() + stored


def test_notes_are_saved_with_the_state_until_they_are_empty() -> None:
    applied, note = Applied(), Note(said=NEW.digests)
    applied.apply(Command(file_note=note.seal("users.a", KEYS)))
    record = applied.state.to_record()
    stored = RelayState.from_record(record).file_notes["users.a"]
    assert Note.open(stored, KEYS) == note
    assert not Note.open(stored, ClusterKeyring.generate_random_key()).is_settled_for(NEW)
    applied.apply(Command(file_note=Note().seal("users.a", KEYS)))
    assert not applied.state.to_record().file_notes
