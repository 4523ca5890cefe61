"""In each of five scenes, the first screen says what is wrong and what to do next."""

import contextlib
import json

import pytest

from tests.support.first_screen_page import check_page
from tests.support.first_screen_terminal import check_terminal
from tests.support.installations import MissingServerError
from tests.support.scenes import operator_scenes as scenes
from tests.support.scenes.operator_scenes import Scene, operator_scenes
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

_ACTIONS = {
    scenes.ONLY_A_RELAY: [],
    scenes.HEALTHY: [],
    scenes.SUSPECT_REPLICA: ["kingbus instance seed {suspect}"],
    scenes.COMMITS_WAITING: ["kingbus source start"],
    scenes.AFTER_FAILOVER: ["start the database server at {dead}", "wait for the cool-down"],
}
"""The beginnings of the actions for the databases: one for each cause, the most useful first."""


def test_status_command_and_web_page_explain_each_simulated_cluster_failure(world: World) -> None:
    """Without a browser the terminal is still checked, and only then the test counts as skipped."""
    no_browser = None
    with contextlib.closing(operator_scenes(world)) as walk:
        for scene in walk:
            check_actions(scene)
            check_terminal(scene)
            try:
                check_page(scene)
            except MissingServerError as error:
                no_browser = error
    if no_browser is not None:
        raise no_browser


def check_actions(scene: Scene) -> None:
    """Wait until the status offers exactly the scene's actions for the database servers."""
    node = scene.cluster.nodes[0]
    wanted = [each.format(suspect=scene.suspect, dead=scene.dead) for each in _ACTIONS[scene.name]]

    def actions() -> list[str]:
        # A busy machine adds warnings about the members, such as one of a slow disk.
        problems = json.loads(node.command("status", "--json").stdout)["problems"]
        of_servers = ("source ", "server ", "replica ")
        known = {each["action"] for each in problems if each["subject"].startswith(of_servers)}
        lines = node.command("status").stdout.splitlines()
        return [action for line in lines if (action := line.removeprefix("  to do: ")) in known]

    def is_right() -> bool:
        found = actions()
        return len(found) == len(wanted) and all(map(str.startswith, found, wanted, strict=False))

    wait_for(is_right, what=f"the actions {wanted}", seconds=60, every=0.5, explain=actions)
