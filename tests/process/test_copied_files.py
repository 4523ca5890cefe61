"""Nodes whose configuration files were copied with the name in them."""

from pathlib import Path

from tests.support.cluster import KingbusNode
from tests.support.waiting import wait_for


def test_a_second_node_with_the_same_name_is_refused(tmp_path: Path) -> None:
    """It is refused with the reason, and leaves nothing that a right start would trip over."""
    first, second = (KingbusNode("same", tmp_path / str(number)) for number in (1, 2))
    members = f"same={first.peer_url},same={second.peer_url}"
    for node in (first, second):
        node.configure(initial_cluster=members)
    try:
        first.start()
        assert any("a name each" in warning for warning in first.status()["warnings"])
        second.launch()
        wait_for(lambda: not second.is_running, what="the second to end", explain=second.output)
        assert f"{first.peer_url} to same, but another node answers there" in second.output()
        second.configure(name="other", initial_cluster=f"other={second.peer_url}")
        second.start()
    finally:
        first.kill9()
        second.kill9()
