"""The manual's table of faults, and whether a real cluster says what it has."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.alerting import ROOT, Alerts
from tests.support.browser import Page, opened_page
from tests.support.cluster import KingbusNode
from tests.support.waiting import wait_for

_EXAMPLES = {
    r"10\.0\.0\.9:3306|\bdb\d\b|admin\.pem": r"\S+",
    r"\bn\d\b": r"n\d(?:, n\d)*",
    r"\(admin\)": r"\(\w+\)",
    r"\d{4}-\d\d-\d\d": r"\d{4}-\d\d-\d\d",
    r"\b\d+ (?:s|min|h)\b": r"\d+ (?:s|min|h)",
}
"""The names and times in the table, and what may stand in their place."""


def rows() -> dict[str, list[str]]:
    """What status, the page, the doctor and Prometheus say of each fault."""
    page = (ROOT / "docs/operating/troubleshooting.md").read_text()
    section = page.partition("## What a fault looks like")[2].partition("\n## ")[0]
    cells = [line.strip("| ").split(" | ") for line in section.splitlines() if line[:2] == "| "]
    return {fault: [each.strip("`| ") for each in said] for fault, *said in cells[1:]}


def _pattern(cell: str) -> str:
    def part(text: str) -> str:
        found = (other for example, other in _EXAMPLES.items() if re.fullmatch(example, text))
        return next(found, re.escape(text))

    return "".join(map(part, re.split(f"({'|'.join(_EXAMPLES)})", cell)))


@dataclass(frozen=True, slots=True)
class OnCall:
    """Somebody with a terminal, a browser and a pager, who asks one node."""

    node: KingbusNode
    page: Page
    alerts: Alerts

    def sees(self, fault: str, *, seconds: float = 30.0) -> None:
        """Wait until all four say what the table has."""
        in_status, in_page, in_doctor, alert = rows()[fault]

        def wait(cell: str, said: Callable[[], str]) -> None:
            wait_for(
                lambda: re.search(_pattern(cell), " ".join(said().split())),
                what=f"{fault}: {cell}",
                seconds=seconds,
                every=0.5,
                explain=said,
            )

        self.alerts.wait({alert}, others=True)
        wait(in_page, self.page.text)
        wait(in_status, lambda: self.node.command("status").stdout)
        wait(in_doctor, lambda: self.node.command("doctor").stdout)


@contextmanager
def on_call(directory: Path, node: KingbusNode, alerts: Alerts) -> Iterator[OnCall]:
    """The page stays open, and is never reloaded."""
    with opened_page(directory / "profile") as page:
        page.open(node.admin_url)
        yield OnCall(node, page, alerts)
