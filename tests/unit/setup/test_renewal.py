"""The folder, the machines' files and the decisions of `setup update --new-secrets`."""

from dataclasses import replace
from typing import Any

import pytest

from kingbus.base.inputs.addresses import Address
from kingbus.base.security.authority import TrustedAuthorities, drop_former_authorities, trusted_authorities_pem
from kingbus.base.security.login_files import LoginFile
from kingbus.base.security.secrets import ClusterKeyring, Secret
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.setup.folder import bundle, contents
from kingbus.setup.folder.folder import Folder, begin_renewal, finish_renewal
from kingbus.setup.folder.site import Account, Node, SetupError
from kingbus.setup.renewal import checks, passwords
from kingbus.setup.running.nodes import NotYetError

MYSQL, MYSQL_57, MARIADB = map(ReplicationSqlDialect.from_version_string, ("8.4.0", "5.7.44", "11.4.2-MariaDB"))
LOGIN = Account("user", Secret("new"))
UUID = "11111111-1111-1111-1111-111111111111"


@pytest.fixture
def old() -> Folder:
    key, node = ClusterKeyring.generate_random_key(), Node(name="db1", host="db1")
    site = contents.generate_site(
        key, flavor="mysql", servers=[Address.parse("db1:3306")], nodes=[node], user="dba", target_tls="preferred"
    )
    ca = trusted_authorities_pem(key, 1)
    built = contents.build_bundle(site, node, key=key, ca=ca, reserve=1 << 30, archive=None, target_ca="")
    return Folder(site=site, keys=key, ca=ca, bundles={"db1": built})


def file_of(folder: Folder, path: str) -> bytes:
    return folder.regenerated().bundles["db1"].files[path]


def server(number: int, *links: ReplicaStatus) -> DatabaseServerFacts:
    return DatabaseServerFacts(
        address=f"db{number}:3306", dialect=MYSQL, uuid="", server_id=number, executed=GtidSet(), links=links
    )


def test_second_renewal_keeps_every_secret_that_may_be_in_use(old: Folder) -> None:
    half = begin_renewal(old)
    new = begin_renewal(half, old.keys.key_id)
    assert new.keys.key_ids[1:] == [old.keys.key_id, half.keys.key_id]
    assert old.ca in new.ca
    file = LoginFile.parse(file_of(new, bundle.GUARD_TOKEN).decode())
    assert [file.newest, *file.former] == [each.site.guard_admin.token.reveal() for each in (new, old, half)]
    assert file.revision == new.site.secrets_revision > half.site.secrets_revision


def test_finished_folder_has_nothing_of_the_old_one(old: Folder) -> None:
    new = finish_renewal(begin_renewal(old).regenerated()).regenerated()
    text = new.site.to_json() + new.proxy + new.bundles["db1"].pack().decode()
    accounts = old.site.relay, old.site.guard, old.site.admin, old.site.guard_admin
    assert not any(each in text for each in (old.keys.key.hex(), old.ca, *(a.password.reveal() for a in accounts)))


def test_new_machine_does_not_advertise_the_one_whose_settings_it_gets(old: Folder) -> None:
    model = old.bundles["db1"]
    config = model.files[bundle.NODE_CONFIG].replace(b"server:\n", b"server:\n  advertise: first.example.com\n")
    model = replace(model, files={**model.files, bundle.NODE_CONFIG: config})
    for host in ("db1", "db4"):
        built = contents.rebuild_bundle(model, old.site, Node(name=host, host=host), key=old.keys, ca=old.ca)
        assert (b"first.example.com" in built.files[bundle.NODE_CONFIG]) == (host == "db1")


def test_machine_keeps_its_keys_and_a_login_that_the_folder_does_not_know(old: Folder) -> None:
    new = begin_renewal(replace(old, site=replace(old.site, guard=Account("kingbus_guard", Secret("")))))

    def merge(folder: Folder, path: str, installed: bytes) -> bytes:
        return contents.merge_secret_file(path, file_of(folder, path), installed)

    merged = merge(new, bundle.GUARD_PASSWORD, b"by hand\n")
    assert LoginFile.parse(merged.decode()).former == ("by hand",)
    assert merge(new, bundle.GUARD_PASSWORD, merged) == merged
    assert merge(finish_renewal(new), bundle.GUARD_PASSWORD, merged).decode() == f"{new.site.guard.password.reveal()}\n"
    keys = file_of(new, bundle.CLUSTER_KEY)
    assert merge(finish_renewal(new), bundle.CLUSTER_KEY, keys) == keys


def test_former_authorities_are_dropped_only_once_the_cluster_has_the_new_key(old: Folder) -> None:
    new = begin_renewal(old)
    assert not drop_former_authorities(new.ca, old.site.cluster)
    kept = drop_former_authorities(new.ca, TrustedAuthorities(secret=new.keys, generation=2).authority.fingerprint)
    assert kept + old.ca == new.ca


def test_guard_without_the_new_logins_blocks_unless_it_is_a_spare_one(old: Folder) -> None:
    site = begin_renewal(old).site
    failover: Any = {"guards": ["a", "b"], "secrets_revisions": {"a": site.secrets_revision, "b": 1}}
    assert checks.list_outdated_guards(site, failover, machines=1) == ["b"]
    with pytest.raises(NotYetError, match="new logins: b"):
        checks.list_outdated_guards(site, failover, machines=2)
    with pytest.raises(NotYetError, match="unknown"):
        checks.list_outdated_guards(site, failover | {"guards": [], "guards_unknown": "a new leader"}, machines=2)


@pytest.mark.parametrize("dialect", [MYSQL, MYSQL_57, MARIADB])
def test_password_changes_for_every_host(dialect: ReplicationSqlDialect) -> None:
    sql = "; ".join(passwords.build_statements(LOGIN, ["%", "localhost"], dialect))
    assert sql.count("'new'") == 2
    assert sql.count("DISCARD OLD PASSWORD") == (2 if dialect is MYSQL else 0)


def test_relay_log_is_not_discarded_if_the_relay_cannot_send_it_again() -> None:
    purged = GtidSet.parse(f"{UUID}:1-5")
    checks.require_restartable(server(2), [ReplicaStatus(applies=True)], purged)
    with pytest.raises(SetupError, match="would discard the relay log"):
        checks.require_restartable(server(2), [ReplicaStatus(applies=False)], purged)


def test_dormant_user_is_renewed_but_not_one_that_another_server_shares() -> None:
    names = ("replica_1", "replica_1_temp", "replica_1_backup", "replica_10", "replica_2")
    users: Any = [{"name": name, "channel": "", "role": "replication"} for name in names]
    users.append({"name": "replica_1_orders", "channel": "orders", "role": "replication"})
    servers = [server(1), *(server(number, ReplicaStatus(user="replica_2")) for number in (2, 3))]
    assert [checks.list_own_users(each, servers, users) for each in servers] == [["replica_1"], [], []]
    assert checks.list_ownerless_users(servers, users) == ["replica_10"]


def test_user_without_its_role_is_renewed_only_after_an_interruption() -> None:
    users: Any = [{"name": "replica_1", "channel": "", "role": "read"}]
    assert checks.list_own_users(server(1), [], users) == []
    users.append({"name": "replica_1_temp", "channel": "", "role": "replication"})
    assert checks.list_own_users(server(1), [], users) == ["replica_1"]
