"""What the page must show a newcomer in each of the operator's scenes."""

from tests.support.browser import Page, opened_page
from tests.support.page_layout import DESKTOP, PHONE, check_layout, on_first_screen, texts
from tests.support.scenes import operator_scenes as scenes
from tests.support.scenes.operator_scenes import Scene
from tests.support.waiting import wait_for


def check_page(scene: Scene) -> None:
    """Open the page in a browser, and check its words, its picture and its layout."""
    with opened_page(scene.directory / f"profile-{scene.name}") as page:
        page.resize(*DESKTOP)
        page.open(scene.admin_url)
        wait_for_scene(page, scene)
        check_layout(page)
        for screen in (PHONE, DESKTOP):
            page.resize(*screen)
            answers = on_first_screen(page, "#answers dd")
            assert len(answers) == (0 if scene.name == scenes.ONLY_A_RELAY else 4)
            if scene.name not in {scenes.ONLY_A_RELAY, scenes.HEALTHY}:
                assert on_first_screen(page, ".problem .action"), "the next step needs no scrolling"


def wait_for_scene(page: Page, scene: Scene) -> None:
    """Wait until each part of the page says what belongs to the scene."""

    def missing() -> list[tuple[str, str]]:
        expected = _expected(scene)
        return [(at, words) for at, words in expected if words not in " ".join(texts(page, at))]

    page.see("Relay members")
    wait_for(
        lambda: not missing(),
        what=f"the page of the scene {scene.name}",
        seconds=60,
        explain=lambda: f"{missing()} in {page.text()}",
    )
    if scene.dead:
        steps = " ".join(texts(page, "#failover-steps li"))
        places = [steps.index(words) for words in _failover_steps(scene)]
        assert places == sorted(places), steps


def _failover_steps(scene: Scene) -> list[str]:
    return [
        f"the source {scene.dead} is lost",
        f"{scene.primary} is chosen",
        f"a guard promoted {scene.primary}",
        "writes paused",
        f"the old source {scene.dead} is down",
    ]


def _expected(scene: Scene) -> list[tuple[str, str]]:
    """List pairs of a selector and words that its elements must contain."""
    picture = [(".source", scene.primary), ("#members .leader", "leader")]
    if scene.name == scenes.ONLY_A_RELAY:
        return [*picture, ("#health.ok #verdict", "OK 3 of 3"), (".readers", "replica")]
    site = [
        *picture,
        *((".readers .server", each) for each in scene.replicas),
        *(("#instance-rows th", each) for each in (scene.primary, *scene.replicas)),
        ("[data-question=primary]", scene.primary),
        ("[data-question=guards].ok", "1 running"),
        (".guards", "running"),
    ]
    safe = ("[data-question=commits].ok", "safe")
    own = {
        scenes.HEALTHY: [safe, ("#health.ok #verdict", "OK"), (".server", "would take over")],
        scenes.SUSPECT_REPLICA: [
            safe,
            ("#health.warning #verdict", f"{scene.suspect} is suspect"),
            (f".server.warning[data-address='{scene.suspect}']", "suspect"),
            (".problem .action", scene.suspect),
        ],
        scenes.COMMITS_WAITING: [
            ("#health.down #verdict", "commits at the source wait"),
            ("[data-question=commits].down", "WAITING"),
            (".problem .action", "kingbus source start"),
        ],
        scenes.AFTER_FAILOVER: [
            ("#health.warning #verdict", f"FAILED OVER A guard promoted {scene.primary}"),
            ("#verdict", "Automatic failover is not ready"),
            (f"#sources .server.down[data-address='{scene.dead}']", "former primary"),
            *(("#failover-steps li", words) for words in _failover_steps(scene)),
        ],
    }
    return site + own[scene.name]
