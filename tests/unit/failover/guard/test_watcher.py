"""A source whose answers cannot be read neither stops the guard nor counts as checked."""

from types import SimpleNamespace

import pytest

from kingbus.failover.guard.watcher import ServerWatcher, explain_failed_poll, with_start_seen
from kingbus.failover.guard.witness import SemiSyncEvidenceFile
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.relay.state.instances import ROLE_SOURCE, DatabaseInstance


@pytest.mark.parametrize("is_relay_away", [False, True])
def test_an_unreadable_source_is_an_obstacle(tmp_path, is_relay_away):
    odd = {"version": "8.4.0", "server_id": "many"}
    server = SimpleNamespace(is_connected=True, show_global_values=lambda _: odd, close=lambda: None)
    account = SimpleNamespace(create_server_connection=lambda *_, **__: server)
    options, said = SimpleNamespace(account=account, address="db1:3306", channel=""), []
    steps = SimpleNamespace(member=None, options=options, may_act=bool, report=said.append)
    watcher = ServerWatcher(steps, SemiSyncEvidenceFile(tmp_path, ""))
    watcher.is_relay_away = is_relay_away
    source = SimpleNamespace(address="db1:3306", role=ROLE_SOURCE)
    for _ in range(2):
        watcher.poll_and_act({"reach": "heard"}, source)
    assert "cannot be read" in watcher.login.error
    assert said == [watcher.login.error]


@pytest.mark.parametrize("text", ["this account is locked", "Access denied for user 'ana'@'%'"])
def test_a_refused_login_names_the_account_once(text):
    assert explain_failed_poll(ServerRefusedError(text), "ana").count("'ana'") == 1


def test_a_restart_counts_although_the_first_start_was_never_recorded():
    new = DatabaseInstance(address="db2:3306")
    assert with_start_seen(new, 100, 200).started == 100
    assert with_start_seen(new, 100, 100).started == 0
    assert with_start_seen(DatabaseInstance(address="db2:3306", started=200), 100, 200).started == 200
