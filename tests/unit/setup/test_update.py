"""`setup update` follows the running site, and changes its folder as a whole or not at all."""

import itertools
import re
import signal
import subprocess
import sys
from dataclasses import replace

import pytest

from kingbus.base.inputs.addresses import Address
from kingbus.base.security.authority import trusted_authorities_pem
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.daemon.config import parse_text
from kingbus.relay.state.instances import DatabaseInstance
from kingbus.setup.folder import contents, folder_files, templates
from kingbus.setup.folder.bundle import GUARD_ENVIRONMENT, NODE_CONFIG
from kingbus.setup.folder.folder import Folder
from kingbus.setup.folder.site import Node, SetupError
from kingbus.setup.running.checks import list_stranded_proxies, name_due_proxies
from kingbus.setup.running.members import Member
from kingbus.setup.running.state import ClusterState
from kingbus.setup.update import runner
from kingbus.setup.update.recovery import recover
from kingbus.setup.update.wishes import Wishes, revise

HOSTS = ("db1", "db2", "db3")
DB3, DB4 = Address.parse("db3:3306"), Address.parse("db4:3306")
KEY = ClusterKeyring.generate_random_key()
CA = trusted_authorities_pem(KEY, 1)
SITE = contents.generate_site(
    KEY,
    flavor="mysql",
    servers=[Address(host=each, port=3306) for each in HOSTS],
    nodes=[Node(name=each, host=each) for each in HOSTS],
    user="dba",
    target_tls="preferred",
)
BUNDLES = {
    e.host: contents.build_bundle(SITE, e, key=KEY, ca=CA, reserve=5 << 30, archive=None, target_ca="")
    for e in SITE.nodes
}
FOLDER = Folder(site=SITE, keys=KEY, ca=CA, bundles=BUNDLES, proxy=templates.proxy_config(SITE, CA))


def running(servers=HOSTS, nodes=HOSTS, down=()):
    records = {f"{each}:3306": DatabaseInstance(address=f"{each}:3306", may_promote=True) for each in servers}
    members = {each: Member(name=each, id=f"id-{each}", host=each, is_up=each not in down) for each in nodes}
    return ClusterState(source="db1:3306", is_armed=True, records=records, approved=list(records), members=members)


def with_proxy(servers, nodes, **more):
    lists = {"servers": [f"{e}:3306" for e in servers], "nodes": [f"{e}:2728" for e in nodes]}
    return replace(running(), proxies=[{"address": "app", "missing_nodes": [], **lists, **more}])


def test_what_other_commands_have_changed_is_taken_over():
    site = revise(SITE, running(servers=("db1", "db2", "db7"), nodes=("db2", "db3", "n9")), Wishes())
    assert [each.host for each in (*site.servers, *site.nodes)] == ["db1", "db2", "db7", "db2", "db3", "n9"]
    assert not site.changes


@pytest.mark.parametrize(
    ("wish", "opposite"),
    [(Wishes(add=[DB4]), Wishes(remove_machines=["db4"])), (Wishes(remove_machines=["DB3"]), Wishes(add=[DB3]))],
)
def test_a_wish_stays_pending_until_the_opposite_one(wish, opposite):
    site = revise(SITE, running(), wish)
    assert site.changes
    assert revise(site, running(), wish) == revise(site, running(), Wishes()) == site
    assert revise(site, running(), opposite) == SITE


def test_a_server_gets_no_node_where_the_nodes_have_their_own_machines():
    apart = replace(SITE, nodes=(Node(name="n1", host="n1"),))
    assert revise(apart, running(nodes=["n1"]), Wishes(add=[DB4])).nodes == apart.nodes


@pytest.mark.parametrize(("down", "lost"), [(["db3"], {"db3": "id-db3"}), ([], {})])
def test_only_a_node_that_is_down_is_replaced(down, lost):
    changes = revise(SITE, running(down=down), Wishes(replace=["db3"])).changes
    assert (changes.new_servers, changes.lost_members) == (("db3:3306",), lost)


def test_no_regenerated_bundle_founds_a_cluster_and_a_repetition_changes_nothing(tmp_path):
    FOLDER.save(tmp_path, None)
    folder = replace(FOLDER, site=revise(SITE, running(), Wishes(add=[DB4], remove_machines=["db3"]))).regenerated()
    changed = folder.save(tmp_path, FOLDER)
    assert (changed["db4.bundle"], changed["db3.bundle"], (tmp_path / "db3.bundle").exists()) == (True, False, False)
    assert Folder.load(tmp_path).regenerated() == folder
    for host, bundle in folder.bundles.items():
        config = parse_text(bundle.files[NODE_CONFIG].decode())
        assert (config.initial_cluster_state, config.name, config.server.addr.host) == ("existing", host, host)
        assert f"https://{host}:9595".encode() in bundle.files[GUARD_ENVIRONMENT]


@pytest.mark.parametrize("binds", ["  bind :3306\n", "  bind 10.0.0.5:3307\n  bind /run/db.sock mode 660\n"])
def test_the_proxy_keeps_its_addresses(binds):
    folder = replace(FOLDER, proxy=FOLDER.proxy.replace("  bind 127.0.0.1:3306\n", binds)).regenerated()
    assert (binds in folder.proxy, "bind 127.0.0.1:3306" in folder.proxy) == (True, False)


def test_an_edited_proxy_file_outlasts_later_updates(tmp_path):
    edited = folder = replace(FOLDER, proxy=f"{FOLDER.proxy}# mine\n")
    folder.save(tmp_path, None)
    for host in ("n4", "n5"):
        before, folder = (
            folder,
            replace(folder, site=revise(folder.site, running(), Wishes(add_nodes=[host]))).regenerated(),
        )
        folder.save(tmp_path, before)
    assert (tmp_path / "haproxy.cfg.previous").read_text() == edited.proxy


@pytest.mark.parametrize(
    ("servers", "nodes", "lacked"),
    [(HOSTS, HOSTS, []), (HOSTS, ["db3"], ["nodes"]), (["db1", "db3"], HOSTS, ["candidates"]), (HOSTS, [], [])],
)
def test_a_proxy_must_keep_a_node_and_a_candidate(servers, nodes, lacked):
    cluster = with_proxy(servers, nodes)
    found = list_stranded_proxies(revise(SITE, cluster, Wishes(add=[DB4], remove_machines=["db3"])), cluster)
    assert list(found) == [f"the proxy at app knows none of the {each} that would remain" for each in lacked]


def test_a_node_in_the_file_that_the_proxy_cannot_reach_does_not_count():
    cluster = with_proxy(HOSTS, HOSTS, missing_nodes=["db1", "db2"], follows_servers=True)
    assert any(list_stranded_proxies(revise(SITE, cluster, Wishes(add=[DB4], remove_machines=["db3"])), cluster))


@pytest.mark.parametrize(
    ("follows", "nodes", "missing", "is_due"),
    [
        (True, HOSTS, [], False),
        (False, HOSTS, [], True),
        (True, HOSTS, ["db2"], True),
        (True, ["db1", "db3", "db0"], [], True),
    ],
)
def test_a_change_of_machines_needs_a_reload_only_for_a_proxy_that_could_miss_a_failover(
    follows, nodes, missing, is_due
):
    cluster = with_proxy(HOSTS, nodes, missing_nodes=missing, follows_servers=follows)
    site = revise(SITE, cluster, Wishes(add=[DB4], remove_machines=["db3"]))
    assert name_due_proxies(site, cluster) == ("each proxy" if is_due else "")
    assert not name_due_proxies(SITE, cluster)


def test_only_the_proxies_that_need_the_new_file_are_named():
    cluster = with_proxy(HOSTS, HOSTS, follows_servers=True)
    (good,) = cluster.proxies
    old, stranded = {"address": "old", "follows_servers": False}, {"address": "lone", "nodes": ["db3:2728"]}
    site = revise(SITE, cluster, Wishes(add=[DB4], remove_machines=["db3"]))
    assert name_due_proxies(site, replace(cluster, proxies=[good, good | old])) == "the proxy at old"
    several = replace(cluster, proxies=[good, good | old, good | stranded])
    assert name_due_proxies(site, several) == "the proxies at lone, old"


def test_proxies_with_different_addresses_check_at_different_addresses():
    texts = [
        templates.proxy_config(SITE, CA, Address.parse(e))
        for e in ("127.0.0.1:3306", "127.0.0.1:3307", "127.0.0.2:3306")
    ]
    hosts = [set(re.findall(r"(127[.\d]+)(?::| port )2727", each)) for each in texts]
    assert [len(each) for each in hosts] == [1, 1, 1] and len(set.union(*hosts)) == 3
    assert [replace(FOLDER, proxy=each).generate_proxy() for each in texts] == texts


def test_a_bundle_encrypts_its_log_if_any_member_does():
    plain, sealed = {"encrypt": "none", "compress": "zstd"}, {"encrypt": "cluster-key", "compress": "none"}
    bundle = runner.with_running_settings(BUNDLES["db1"], {}, "", [plain, sealed, plain])
    at_rest = parse_text(bundle.files[NODE_CONFIG].decode()).at_rest
    assert (at_rest.encrypt, at_rest.compress) == ("cluster-key", "zstd")
    assert runner.with_running_settings(bundle, {}, "", [plain]) is bundle


def test_reserve_archive_and_authority_follow_the_nodes():
    bundle = runner.with_running_settings(BUNDLES["db1"], {"db1": Member(name="db1", reserve=9 << 30)}, "/mnt/a")
    config = parse_text(bundle.files[NODE_CONFIG].decode())
    assert (config.reserve_data_size, config.archive.to) == (9 << 30, "/mnt/a")
    assert runner.merge_authorities(CA, CA) == CA
    assert runner.merge_authorities(CA, rotated := trusted_authorities_pem(KEY, 2)) == rotated


def test_an_option_file_keeps_the_lines_that_are_in_effect():
    merged = runner.merge_option_file(
        "[mysqld]\nlog_bin = binlog\nserver_id = 4\n", "# title\n[mysqld]\n# why\nserver_id = 5\n"
    )
    assert merged == "[mysqld]\nlog_bin = binlog\n# why\nserver_id = 5\n"


@pytest.mark.parametrize(
    ("data", "text"), [(b"", "no whole tar file"), (BUNDLES["db1"].pack(), "lacks")], ids=["empty", "bundle"]
)
def test_other_files_make_no_folder(tmp_path, data, text):
    (tmp_path / "db1.tar").write_bytes(data)
    with pytest.raises(SetupError, match=text) as caught:
        recover(tmp_path / "db1.tar", None)
    assert "etc/kingbus > HOST.tar" in caught.value.hint, "a relay-only site has no etc/kingbus-guard"


def test_one_command_at_a_time_uses_a_folder(tmp_path):
    with folder_files.using(tmp_path), pytest.raises(SetupError, match="another command"), folder_files.using(tmp_path):
        pass


KILLED_WRITE = """
import itertools, os, pathlib, sys
from kingbus.setup.folder import folder_files
counter, events = itertools.count(), {"os.rename", "os.remove", "os.rmdir"}
sys.addaudithook(lambda event, _: event in events and next(counter) == int(sys.argv[2]) and os.kill(os.getpid(), 9))
folder_files.write(pathlib.Path(sys.argv[1]), {"a": b"new", "b": b""})
"""


@pytest.mark.process
def test_a_killed_write_leaves_all_old_files_or_all_new_ones(tmp_path):
    old, new = {"a": b"old", "b": b"old"}, {"a": b"new"}
    for count in itertools.count():
        folder_files.write(tmp_path, old)
        code = subprocess.call([sys.executable, "-c", KILLED_WRITE, str(tmp_path), str(count)])
        with folder_files.using(tmp_path):
            found = {each.name: each.read_bytes() for each in tmp_path.iterdir() if each.is_file()}
        assert found in (old, new)
        if code != -signal.SIGKILL:
            break
    assert (code, found, count > 5) == (0, new, True)
