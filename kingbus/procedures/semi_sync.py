"""`kingbus source semi-sync on`: makes the source's commits wait for the relay.

The relay is switched first, or commits would wait for nobody.
"""

from collections.abc import Callable
from contextlib import closing
from typing import Final

from kingbus.api_types import SyncerStatusData
from kingbus.errors import KingbusError
from kingbus.procedures.loop import Loop, TimeIsOverError
from kingbus.procedures.member import Member
from kingbus.procedures.shared import rights, statements
from kingbus.procedures.shared.plugin import install_semi_sync
from kingbus.procedures.shared.relay import is_safety_pending
from kingbus.servers.facts import Facts
from kingbus.servers.look import look
from kingbus.servers.semi_sync import SAFE_SETTINGS
from kingbus.servers.server import Account, Server

WAIT_SECONDS: Final = 30.0


def source_of(status: SyncerStatusData) -> str:
    """The address of the relay's source. Raises KingbusError."""
    if address := status["current_addr"] or status["mysql_addr"]:
        return address
    raise KingbusError("no source is stored", hint="store one first: kingbus source set")


def switch_on(
    member: Member, channel: str, account: Account, report: Callable[[str], None]
) -> list[str]:
    """Returns notes once the relay says that commits are safe. Raises KingbusErrors."""

    def status() -> SyncerStatusData:
        return member.api.get_binlog_syncer_status(channel=channel)

    def attached() -> str | None:
        now, semi_sync = status(), server.semi_sync()
        if now["status"] == "running" and semi_sync is not None and semi_sync.clients:
            if semi_sync.clients >= semi_sync.needed:
                return None
            return (
                f"commits would wait for {semi_sync.needed} semi-sync replicas: attach more, or "
                f"run at the source: {semi_sync.needing(semi_sync.clients)}"
            )
        return now["error"] or "the relay has not attached with semi-sync yet"

    def safe() -> str | None:
        now = status()
        if now.get("commits_are_safe") and not (now.get("known_loss") or is_safety_pending(now)):
            return None
        texts = [f"{each['text']} ({each['action']})" for each in now.get("problems", ())]
        return "; ".join(texts) or "the relay has not seen yet that commits are safe"

    before = status()
    if before["status"] == "stopped":
        raise KingbusError(
            "the receiver is stopped, so commits would wait", hint="kingbus source start"
        )
    if "commits_are_safe" not in before:  # the last wait would never end
        raise KingbusError(
            "this needs a later version of kingbus than the leader runs",
            hint="upgrade every member first",
        )
    with closing(account.at(source_of(before))) as server:
        state = look(server)
        rights.check(state, rights.SWITCH + (rights.INSTALL if state.semi_sync is None else ()))
        if state.guards:
            raise KingbusError(f"the source {state.address} is read-only, and confirms no commits")
        if not before["semi_sync"]:
            member.api.patch_binlog_syncer_config({"semi_sync": True}, channel=channel)
            report("the relay acknowledges")
        if state.semi_sync is None:
            install_semi_sync(server, state)
            report(f"installed the semi-sync plugin at {state.address}")
        wait_until(member, attached, report)
        settings = protect(server)
        wait_until(member, safe, report)
    report(f"semi-sync is on at {state.address}, and confirmed commits are safe")
    if state.dialect.can_persist:
        return []
    lines = (f"{name} = {value}" for name, value in settings.items())
    return [f"for its next start, put into the source's configuration: {', '.join(lines)}"]


def protect(server: Server) -> dict[str, str]:
    """Make a source's commits wait for the relay. Returns the variables that were set."""
    if (state := look(server)).semi_sync is None:
        # Setting `super_read_only` again would look like an operator's wish.
        server.perform(statements.installing(state))
        state = look(server)
    assert state.semi_sync is not None, "the plugin is installed"
    # The secondaries of a group would stop applying if they waited.
    wanted = SAFE_SETTINGS | ({"wait_no_replica": "OFF"} if state.is_in_group else {})
    settings = {name: wanted[name] for name in state.semi_sync.settings if name in wanted}
    server.perform(statements.switching_on(state, settings))
    return {state.semi_sync.variable(n): v for n, v in (settings | {"enabled": "ON"}).items()}


def is_source(status: SyncerStatusData, state: Facts) -> bool:
    """Whether this server is the relay's source, under whatever address."""
    retired = {old["server_uuid"] for old in status.get("retired", ())}
    is_pulled = (status.get("source_uuid") or "").lower() == state.uuid
    return state.address == source_of(status) or (is_pulled and state.uuid not in retired)


def wait_until(
    member: Member, turn: Callable[[], str | None], report: Callable[[str], None]
) -> None:
    try:
        Loop(member, WAIT_SECONDS, report, quiet=5.0).run(turn)
    except TimeIsOverError as error:
        raise KingbusError(f"the time is over: {error}", hint="repeating is safe") from error
