"""Checks whether unreachable members are still running, by connecting to their admin ports."""

import http.client
import json
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Final

from kingbus.admin.status.open_members import connection_to, is_hidden
from kingbus.api_types import ClusterMemberData
from kingbus.health.report import AdminPort
from kingbus.inputs.addresses import Url

SECONDS_MAX: Final = 1.0
ANSWER_BYTES_MAX: Final = 4096


def probe_down_members(members: Sequence[ClusterMemberData]) -> dict[str, AdminPort]:
    """Return the state of each down member's admin port, by name. This blocks, and sends no
    credentials.
    """
    lost = [each for each in members if not each.get("isUp", True)]
    if not lost:
        return {}
    with ThreadPoolExecutor(len(lost)) as threads:
        return dict(zip((each["name"] for each in lost), threads.map(_ask, lost), strict=True))


def _ask(member: ClusterMemberData) -> AdminPort:
    try:
        url = Url.parse(member["adminURLs"][0], secure=True)
        if is_hidden(url, member["peerURLs"][0]):
            return "unknown"
        with closing(connection_to(url, SECONDS_MAX)) as connection:
            try:
                connection.connect()
            except ConnectionRefusedError:
                return "closed"
            return _answer(connection)
    except (OSError, ValueError, IndexError):
        return "unknown"


def _answer(connection: http.client.HTTPConnection) -> AdminPort:
    try:
        connection.request("GET", "/health")
        leader = json.loads(connection.getresponse().read(ANSWER_BYTES_MAX))["data"]["leader"]
    except TimeoutError:
        return "hangs"
    except (http.client.HTTPException, LookupError, TypeError):
        return "unknown"
    return "led" if leader else "answers"
