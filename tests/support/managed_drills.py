"""Turns the drills of problems into drills at a relay-only site in front of a managed server.

A drill's own statements stand for the provider and the application. Only what kingbus prints is run as the provider's
administrator.
"""

import json
import re
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.installations import Installation
from tests.support.scenes.relay_site import ADMIN, ADMIN_PASSWORD, BINLOG_NAME, add_administrator
from tests.support.servers import MySQLServer
from tests.support.world import World

at_provider = pytest.mark.at_provider
"""The drill is written for a managed server, so it has one without `--managed` too."""
own_servers = pytest.mark.own_servers
"""The drill needs rights that a provider withholds, so `--managed` leaves it out."""

_SEMI_SYNC = "only with semi-sync, which a provider's administrator cannot switch on"
_PROMOTION = "only after a promotion by kingbus, which is refused there"
_GUARD = "only with a guard, and the site has none"
IMPOSSIBLE = {
    **dict.fromkeys(("founder-unheard", "lockout-risk", "takeover-unready"), _SEMI_SYNC),
    **dict.fromkeys(("semi-sync-timed-out", "semi-sync-shared", "semi-sync-weak"), _SEMI_SYNC),
    **dict.fromkeys(("promotion-open", "promotion-commits", "promotion-events", "not-rejoined"), _PROMOTION),
    **dict.fromkeys(("promotion-settings", "promotion-accounts"), _PROMOTION),
    **dict.fromkeys(("failover-unready", "hook-failed", "rejoin-refused", "guard-failed", "cool-down"), _GUARD),
    **dict.fromkeys(("volume-full", "instance-stops-late", "instance-starts-writable", "transactions-kept"), _GUARD),
    **dict.fromkeys(("instance-differs", "instance-lacks-accounts", "instance-unfit", "source-suspect"), _GUARD),
    "proxy-outdated": "only with the proxy of the applications, which a site without failover lacks",
}
"""Why a problem cannot occur at such a site. Every other code has a drill there."""

SERVERS: list[MySQLServer] = []
"""The provider's servers in the running test."""
UNFIT: set[str] = set()
"""The advice in the running test that nobody can follow there; tests/integration/problems/conftest.py judges it."""

_PROVIDERS_NAMES = re.compile(r"source|(server|member|from)\d+")
_ROLE_CHANGE = re.compile(
    r"kingbus source (fence|rejoin|guard|call-off|semi-sync)\b|kingbus source failover [^`;]*--as\b|\bto promote\b"
    r"|\bpromote (a|an|another|by|it|one|the)\b"
)
_WITHHELD = re.compile(
    r"SET (GLOBAL|PERSIST|sql_log_bin)|PURGE BINARY LOGS|at the source: `?(START|STOP) (REPLICA|SLAVE)"
)
_PARAMETER = re.compile(r"set (\w+ = \S+) in the parameters of the source's provider")


class ManagedWorld(World):
    """Its sources and their standbys are a provider's. The replicas of the relay remain the operator's own."""

    def server(self, installation: Installation, name: str, *, server_id: int, **options: Any) -> MySQLServer:
        is_converted = "binlog_name" not in options and _PROVIDERS_NAMES.fullmatch(name)
        if is_converted:
            extra = [re.sub(r"^(log_bin=.*/).*", rf"\1{BINLOG_NAME}", line) for line in options.get("extra", ())]
            options |= {"binlog_name": BINLOG_NAME, "extra": extra}
        server = super().server(installation, name, server_id=server_id, **options)
        if is_converted:
            add_administrator(server)
        if "binlog_name" in options:
            SERVERS.append(server)
        return server


def list_unfit(answer: Any) -> Iterator[str]:
    """Yield each text in a command's JSON that advises a change of roles, or a statement that a provider withholds."""
    if isinstance(answer, str):
        if _ROLE_CHANGE.search(answer) or _WITHHELD.search(answer):
            yield answer
    elif isinstance(answer, dict | list):
        for part in answer.values() if isinstance(answer, dict) else answer:
            yield from list_unfit(part)


def note_unfit(answer: dict[str, Any]) -> None:
    """Note the unfit advice in the JSON of `status` or `doctor`, if the site has a managed server."""
    # Nobody can know the site without an answer from a node, or before the relay has read from the source.
    is_silent = any(each["code"] == "node-silent" for each in answer.get("problems") or answer.get("findings", ()))
    is_unread = re.search(r'"last_binlog_file": (""|null)', json.dumps(answer)) and BINLOG_NAME not in str(answer)
    # The status asks several questions, and the first file may arrive between two of them.
    was_unread = (answer.get("source") or {}).get("last_binlog_file") == ""
    if SERVERS and not (is_silent or is_unread or was_unread):
        UNFIT.update(list_unfit(answer))


def follow_as_administrator(server: MySQLServer, statements: list[str]) -> None:
    """Run printed SQL as the provider's administrator, or have the provider change a printed parameter."""
    if parameter := _PARAMETER.match(statements[0]):
        server.execute(f"SET GLOBAL {parameter[1]}")
        return
    with server.connect(user=ADMIN, password=ADMIN_PASSWORD) as session, session.cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)
