"""A guard's directory is copied to a machine with another address."""

from pathlib import Path

import pytest

from kingbus.failover.guard.home import MACHINE_NOTE_FILE, Machine, MachineNote
from tests.support.networks import inside, own_network

URL = "http://10.0.0.1:9595"


@pytest.mark.process
def test_the_note_tells_a_clone_from_the_machine_on_which_the_guard_has_worked(tmp_path: Path) -> None:
    note = MachineNote(tmp_path, URL, admin_urls=[URL])
    with own_network(tmp_path, ["original", "clone"]) as (_, (original, clone)):
        with inside(clone):
            assert note.compare() is Machine.UNKNOWN
            note.write()
            assert (note.compare(), note.explain_foreign_node()) == (Machine.SAME, ""), "a machine of its own"
        with inside(original):
            assert note.compare() is Machine.OTHER
            MachineNote(tmp_path, URL, admin_urls=["http://10.0.0.9:9595"]).write()
        with inside(clone):
            assert not note.explain_foreign_node(), "a floating address may leave the machine"
        with inside(original):
            note.write()
            assert (note.compare(), note.explain_foreign_node()) == (Machine.SAME, "")
        with inside(clone):
            assert note.compare() is Machine.OTHER
            assert "seems to be a clone" in note.explain_foreign_node()
            renamed = MachineNote(tmp_path, "http://10.0.0.3:9595", admin_urls=[URL])
            assert not renamed.explain_foreign_node(), "the operator has named another node"


@pytest.mark.parametrize("text", ["", "[]", '{"url": "", "node": ["x"], "machine": []}'])
def test_a_damaged_note_is_no_note(tmp_path: Path, text: str) -> None:
    (tmp_path / MACHINE_NOTE_FILE).write_text(text)
    note = MachineNote(tmp_path, URL, admin_urls=[URL])
    assert (note.compare(), note.explain_foreign_node()) == (Machine.UNKNOWN, "")
