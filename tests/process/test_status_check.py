"""`kingbus status --check` and `cluster upgrade-check`, with members that die."""

from pathlib import Path

from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.waiting import wait_for


def checked(node: KingbusNode) -> tuple[int, str]:
    done = node.command("status", "--check")
    return done.returncode, done.stdout.partition("\n")[0]


def wait_verdict(node: KingbusNode, code: int, beginning: str) -> None:
    """Both of the same call: an election may come between two."""

    def is_said() -> bool:
        found, line = checked(node)
        return found == code and line.startswith(beginning)

    wait_for(is_said, what=beginning, explain=lambda: checked(node))


def test_status_check_verdict_and_exit_code_worsen_as_members_die(tmp_path: Path) -> None:
    """Its first word and its exit code say what monitoring has to know."""
    with KingbusCluster(tmp_path, settings={"election-timeout": "2s"}) as cluster:
        node, second, third = cluster.nodes
        wait_verdict(node, 0, "OK 3 of 3 members up")
        upgrade = node.command("cluster", "upgrade-check")
        assert (upgrade.returncode, upgrade.stderr) == (0, "")
        assert upgrade.stdout.startswith("Each member can be stopped now, one at a time: ")
        third.kill9()
        wait_verdict(node, 1, "DEGRADED 2 of 3 members up (n3 down)")
        upgrade = node.command("cluster", "upgrade-check")
        assert (upgrade.returncode, upgrade.stderr) == (1, "")
        assert upgrade.stdout.startswith("Only n3 (which does not answer) can be stopped now\n")
        second.kill9()
        wait_verdict(node, 2, "DOWN 1 of 3 members up (n2, n3 down)")
        node.kill9()
        assert checked(node)[0] == 2
        assert checked(node)[1].startswith("DOWN admin API")
