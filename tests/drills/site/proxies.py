"""Give HAProxy the folder's file when kingbus asks for that, and judge whether it had a right to ask."""

import json

from tests.drills.site.sites import Site
from tests.support.waiting import wait_for

_RECORD_SECONDS = 120
"""The nodes remember a proxy for a while after its last question."""


def reload(site: Site) -> None:
    with site.writers.losing_sessions():
        site.run("sudo cp site/haproxy.cfg /etc/haproxy/ && sudo systemctl reload haproxy")
    site.effort.proxy_reloads += 1
    site.nodes_of_proxy = list(site.nodes)
    wait_for(
        lambda: not _list_warnings(site),
        what="a status without a warning about proxies",
        seconds=_RECORD_SECONDS,
        every=2,
        explain=lambda: _list_warnings(site),
    )


def heed_status(site: Site) -> None:
    """Reload if the status warns of the proxy."""
    if warnings := _list_warnings(site):
        _judge_request(site, "; ".join(warnings))
        reload(site)


def heed_update(site: Site, told: str) -> None:
    """Reload if `setup update` says that `apply` must wait for that."""
    for line in told.splitlines():
        if line.startswith("Before `apply`") and "haproxy.cfg" in line:
            _judge_request(site, line)
            reload(site)


def _judge_request(site: Site, request: str) -> None:
    """Note a violation unless several of the file's nodes have left, and the request is not about a server."""
    staying = {each["host"] for each in site.read_folder("site")["nodes"]}
    gone = [each for each in site.nodes_of_proxy if each not in site.nodes or each.name not in staying]
    if any(server.address in request for server in site.servers):
        site.violations.append(f"a change of servers has made a reload necessary: {request}")
    elif len(gone) < 2:
        site.violations.append(f"a reload is necessary although {len(gone)} of the file's nodes has left: {request}")


def _list_warnings(site: Site) -> list[str]:
    problems = json.loads(site.run("kingbus status --json 2>/dev/null", codes=(0, 1)))["problems"]
    return [each["text"] for each in problems if each["subject"] == "proxies"]
