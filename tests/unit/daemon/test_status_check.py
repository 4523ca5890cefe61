"""`kingbus status --check` and `cluster upgrade-check`, with members that die."""

from pathlib import Path

from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.waiting import wait_for


def checked(node: KingbusNode) -> tuple[int, str]:
    done = node.command("status", "--check")
    return done.returncode, done.stdout.partition("\n")[0]


def test_members_that_die(tmp_path: Path) -> None:
    """Its first word and its exit code say what monitoring has to know."""
    with KingbusCluster(tmp_path) as cluster:
        node, second, third = cluster.nodes
        wait_for(lambda: checked(node)[0] == 0, what="OK", explain=lambda: checked(node))
        assert checked(node)[1].startswith("OK 3 of 3 members up")
        upgrade = node.command("cluster", "upgrade-check")
        assert (upgrade.returncode, upgrade.stderr) == (0, "")
        assert upgrade.stdout.startswith("Each member can be stopped now, one at a time: ")
        third.kill9()
        wait_for(
            lambda: checked(node)[1].startswith("DEGRADED 2 of 3 members up (n3 down)"),
            what="a member that is down",
            explain=lambda: checked(node),
        )
        assert checked(node)[0] == 1
        upgrade = node.command("cluster", "upgrade-check")
        assert (upgrade.returncode, upgrade.stderr) == (1, "")
        assert upgrade.stdout.startswith("Only n3 (which does not answer) can be stopped now\n")
        second.kill9()
        wait_for(lambda: checked(node)[0] == 2, what="DOWN", explain=lambda: checked(node))
        assert checked(node)[1].startswith("DOWN 1 of 3 members up (n2, n3 down)")
        node.kill9()
        assert checked(node)[0] == 2
        assert checked(node)[1].startswith("DOWN admin API")
