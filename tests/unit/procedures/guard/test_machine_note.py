"""A guard's directory is copied to a machine with another address."""

from pathlib import Path

import pytest

from kingbus.procedures.guard.machine_note import MACHINE_NOTE_FILE, explain_other_machine, note_machine
from tests.support.networks import inside, own_network

URL = "http://10.0.0.1:9595"


@pytest.mark.process
def test_only_a_guard_that_ran_beside_its_node_waits_on_another_machine(tmp_path: Path) -> None:
    with own_network(tmp_path, ["original", "clone"]) as (_, (original, clone)):
        with inside(clone):
            note_machine(tmp_path, URL, admin_urls=[URL])
            assert not explain_other_machine(tmp_path, URL), "a guard may have a machine of its own"
        with inside(original):
            note_machine(tmp_path, URL, admin_urls=["http://10.0.0.9:9595"])
            assert not (tmp_path / MACHINE_NOTE_FILE).exists(), "a floating address may leave the machine"
            note_machine(tmp_path, URL, admin_urls=[URL])
            assert not explain_other_machine(tmp_path, URL)
        with inside(clone):
            assert "seems to be a clone" in explain_other_machine(tmp_path, URL)
            assert not explain_other_machine(tmp_path, "http://10.0.0.3:9595"), "the operator has named another node"
