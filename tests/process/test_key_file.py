"""The cluster key in a file of the operator's is replaced, step by step as the manual says."""

import shutil
from pathlib import Path

import httpx

from kingbus.base.security.secrets import ClusterKeyring
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.waiting import wait_for


def test_cluster_key_from_a_key_file_can_be_rotated_and_the_old_log_stays_readable(tmp_path: Path) -> None:
    """The log that the former key sealed stays readable as long as the file has that key."""
    file = tmp_path / "cluster.key"
    former, new = ClusterKeyring.generate_random_key(), ClusterKeyring.generate_random_key()
    former.store(file)
    settings = {
        "cluster-key-file": str(file),
        "at-rest": {"encrypt": "cluster-key"},
        "reserve-data-size": "64MB",
        "segment-size": "16MB",
    }
    node = KingbusNode("n1", tmp_path / "n1", settings=settings)
    try:
        node.start()
        wait_for(node.is_leader, what="leadership", tolerate=(httpx.HTTPError,))
        wait_for(lambda: "key announced" in node.output(), what="the first announcement")
        early = node.command("key", "rotate")
        assert early.returncode == 1
        assert f"{former.key_id}, which is in use" in early.stderr

        former.with_new_encryption_key(new).store(file)
        assert node.command("config", "reload").returncode == 0
        wait_for(lambda: node.command("key", "rotate").returncode == 0, what="the change")
        assert node.get("/cluster/key") == {"key_id": new.key_id, "former_key_id": None, "waits_for": []}
        assert node.stop() == 0

        new.store(file)
        node.launch()
        assert node.wait_end() == 1
        assert f"is sealed with cluster key {former.key_id}" in node.output()

        # This comes last, because a running node soon packs the old segment with the new key.
        former.with_new_encryption_key(new).store(file)
        assert node.start()["name"] == "n1"
        assert node.status()["at_rest"]["key_id"] == new.key_id
        assert node.stop() == 0
    finally:
        node.kill9()


def test_members_rebuild_a_lost_state_database_at_each_stage_of_key_rotation(tmp_path: Path) -> None:
    """One member is down during the rotation, and has to rebuild its index at each stage."""
    file = tmp_path / "cluster.key"
    former, new = ClusterKeyring.generate_random_key(), ClusterKeyring.generate_random_key()
    former.store(file)
    settings = {"cluster-key-file": str(file), "reserve-data-size": "64MB", "segment-size": "16MB"}

    def start_without_index(node: KingbusNode) -> None:
        shutil.rmtree(node.data_dir / "state")
        node.start()
        cluster.wait_equal()

    def succeeds(path: str) -> bool:
        return cluster.leader().request("POST", path).status == 200

    def key_status(*, former_key_id: str | None, waits_for: list[str]) -> None:
        expected = {"key_id": new.key_id, "former_key_id": former_key_id, "waits_for": waits_for}
        wait_for(
            lambda: cluster.leader().get("/cluster/key") == expected,
            what=f"the key status {expected}",
            explain=cluster.logs,
        )

    with KingbusCluster(tmp_path / "cluster", settings=settings) as cluster:
        for node in cluster:
            wait_for(
                lambda node=node: node.metric("kingbus_peer_tls_required") == 1,
                what=f"{node.name} to require certificates",
                explain=cluster.logs,
            )
        wait_for(lambda: succeeds("/cluster/ca/rotate"), what="a second generation")

        former.with_new_encryption_key(new).store(file)
        away, *others = cluster.nodes
        away.ask("POST", "/config/reload", {})

        def only_the_others_lack_the_key() -> bool:
            refusal = cluster.leader().request("POST", "/cluster/key/rotate").message
            names = ", ".join(each.name for each in others)
            return refusal.startswith(f"some nodes lack the new cluster key. {names}: key")

        wait_for(only_the_others_lack_the_key, what="the announcement", explain=cluster.logs)
        assert away.stop() == 0
        for node in others:
            node.ask("POST", "/config/reload", {})
        wait_for(lambda: succeeds("/cluster/key/rotate"), what="the change", explain=cluster.logs)
        key_status(former_key_id=former.key_id, waits_for=[away.name])

        start_without_index(away)
        key_status(former_key_id=None, waits_for=[])

        new.store(file)
        assert away.stop() == 0
        start_without_index(away)
        wait_for(
            lambda: len({node.get("/authority")["fingerprint"] for node in cluster}) == 1,
            what="the same authority on every member",
            explain=cluster.logs,
        )
