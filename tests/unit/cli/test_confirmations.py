"""A command that changes something says so in a line. Every command is in one of these tables."""

import inspect
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kingbus.cli.main import command_tree, run_cli_command
from kingbus.mysql.binlog.gtid import GtidSet
from tests.support.admin.running_api import RunningApi

SET = "aaaaaaaa-0000-0000-0000-000000000001:1-5"

READING = (
    "status, doctor, audit, events, ca show, ca issued, ca revoked, config check, cluster scrub, cluster "
    "upgrade-check, member list, token list, channel list, user list, source status, server check, instance list, "
    "source check, source candidates, server status, replica sql, binlog list, binlog events, archive keys, archive "
    "decrypt, binlog find, archive status, archive list, archive verify, recover plan, recover list, backup list, "
    "storage verify"
)

CHANGES = {
    "member add n3 --peer-url http://127.0.0.1:5003 --learner": "added n3 as a learner",
    "member update n3 --peer-url http://127.0.0.1:6003": "n3 has the peer URL",
    "member promote n3": "n3 is a voter",
    "member replace n3 n4 --peer-url http://127.0.0.1:5004": "1. start n4 at once",
    "member remove n4": "removed n4",
    "member keep n1 n2": "the cluster has no other member",
    "token create": "created token",
    "channel add east": "added channel east",
    "user create ana --role replication": "created user ana@% with the role replication",
    "user set ana --role read": "changed user ana@% with the role read",
    "channel bind ana --channel east": "ana is limited to channel east",
    "channel bind ana": "ana may use every channel",
    "user drop ana": "dropped user ana",
    "channel remove east": "removed channel east",
    "source set --addr h:1,h:2 --user u": "stored the settings",
    "source password": "stored the new password",
    "source start": "started the receiver",
    "source clear-failures": "no failure of a guard is on record",
    "source clear-incident": "no incident is on record",
    "source review --accept settings": "no longer reports",
    "instance remove h:2": "removed h:2",
    "source stop": "stopped the receiver",
    "server start --addr 127.0.0.1:3390 --user relay": "listens on 127.0.0.1:3390",
    "server stop": "no longer listens",
    "config reload": "has read its files again",
    "binlog purge --before 1970-01-02": "the log has no files",
    f"backup note monday --gtids {SET}": "noted backup monday",
    "backup forget monday": "forgot backup monday",
    "member transfer-leader n2": "n2 leads",
}
"""Run in this order, each with a part of its line."""

NEED_MORE = {
    "run": "daemon",
    "join": "daemon",
    "leave": "was removed from the cluster",
    "login": "logged in to",
    "logout": "logged out of",
    "setup prepare": "No server was changed",
    "setup update": "No server and no node was changed",
    "setup install": "on",
    "setup apply": "What remains:",
    "ca rotate": "are valid from now on",
    "ca issue": "certificate and key of",
    "ca revoke": "revoked the certificates of",
    "cluster await-stop": "the node may stop",
    "key rotate": "the cluster has key",
    "token revoke": "revoked token",
    "source accept-gap": "accepted the gap",
    "source forget": "is not a candidate any more",
    "source reseeded": "may become the source again",
    "instance verify": "report.recorded",
    "source failover": "pulling from",
    "source rejoin": "options, print_stdout)",
    "source fence": "takes no writes",
    "source call-off": "account, print_stdout)",
    "source semi-sync": "account, print_stdout)",
    "source guard": "Guard(",
    "source maintenance": "maintenance is off; a guard may take some seconds to make a restarted source writable",
    "source give-up": "gave up",
    "instance add": "print_stdout)",
    "instance seed": "print_stdout",
    "instance copy-accounts": "copied",
    "instance set": "has the priority",
    "replica forget": "is forgotten",
    "archive import": "Imported",
    "binlog export": "exported",
    "recover run": "it is no longer a replica",
    "recover undo": "Undone:",
    "recover begin": "the log ends with",
    "recover remove": "removed recovery",
    "storage repair": "print_stdout(line)",
    "storage recover": "is the only voter of the new cluster",
    "storage restore": "restored the archive into",
}
"""These need servers or a data directory, so the line is only looked up in their module."""


def commands(group: Any, *words: str) -> Iterator[tuple[str, Any]]:
    for name, each in group.commands.items():
        if hasattr(each, "commands"):
            yield from commands(each, *words, name)
        else:
            yield " ".join((*words, name)), each


def test_every_command_that_is_not_read_only_declares_a_confirmation_message() -> None:
    """A new one must be declared to read only, or show its line here."""
    found = dict(commands(command_tree()))
    changing = {" ".join(each.split()[:2]) for each in CHANGES}
    assert found.keys() == {*READING.split(", "), *changing, *NEED_MORE}
    for name, line in NEED_MORE.items():
        assert line in Path(inspect.getfile(inspect.unwrap(found[name].callback))).read_text(), name


def test_commands_that_change_state_print_a_confirmation_message(
    api: RunningApi, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """In one line; a secret stays alone on stdout."""
    monkeypatch.setenv("KINGBUS_SOURCE_PASSWORD", "hunter2")
    monkeypatch.setenv("KINGBUS_SERVER_PASSWORD", "hunter2")
    for command, line in CHANGES.items():
        if SET in command:
            api.pair.shared.state.executed = GtidSet.parse(SET)
        code = run_cli_command(command.split())
        told = capsys.readouterr()
        assert code == 0, (command, told)
        assert line in told.out + told.err, (command, told)
        if command.startswith(("token create", "user create")):
            assert len(told.out.split()) == 1
