"""`kingbus status`: the state of the cluster, problems first."""

import io
import sys
import time
from collections.abc import Callable
from contextlib import redirect_stdout, suppress
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kingbus.admin.verdict import DOWN, EXIT_CODES, Verdict, verdict_of
from kingbus.cli.common import (
    DEFAULT_ADMIN_URL,
    Admin,
    Json,
    TokenFile,
    UsageError,
    client,
    query_of,
    say,
    show_facts,
    show_json,
    show_table,
)
from kingbus.cli.diagnosis.archives import lateness
from kingbus.cli.diagnosis.replicas import lost
from kingbus.cli.glance import (
    AWAY_COLUMNS,
    MEMBER_COLUMNS,
    REPLICA_COLUMNS,
    SOURCE_COLUMNS,
    away_rows,
    member_rows,
    replica_rows,
    source_rows,
    warnings_of,
)
from kingbus.cli.recovering.recoveries import COLUMNS as RECOVERY_COLUMNS
from kingbus.errors import KingbusError

if TYPE_CHECKING:
    from pathlib import Path

WATCH_SECONDS = 2.0
EMPTY_SCREEN = "\x1b[H\x1b[2J"

_FORBIDDEN = 403
_NO_FAULT = {_FORBIDDEN, 404, 405}
"""The account lacks the right, an older node lacks the route, or a channel was just removed."""
_CERTIFICATE_COLUMNS = {"use": "USE", "expires": "EXPIRES", "file": "FILE", "problem": "PROBLEM"}


def status(
    check: Annotated[
        bool,
        typer.Option("--check", help="Exit with 0 for OK, 1 for DEGRADED and 2 for DOWN."),
    ] = False,
    watch: Annotated[
        bool, typer.Option("--watch", help="Repeat every 2 seconds, until Ctrl-C.")
    ] = False,
    verbose: Annotated[
        bool, typer.Option("--verbose", help="Also show details of this node.")
    ] = False,
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
    as_json: Json = False,
) -> None:
    """Show the state of the cluster, its members, its source and all replicas."""
    if watch:
        if check or as_json:
            raise UsageError("--watch cannot be combined with --check or --json")
        watched(lambda: _show_or_complain(admin, token_file, verbose=verbose))
        return
    try:
        facts = facts_of(admin, token_file)
    except KingbusError as error:
        if not check:
            raise
        # The usual exit code of an error is 1, which monitors would take for DEGRADED.
        _show_failure(error, as_json=as_json)
        raise typer.Exit(EXIT_CODES[DOWN]) from None
    verdict = _verdict(facts)
    if as_json:
        show_json(facts | _as_json(verdict))
    else:
        _show(facts, verbose=verbose)
    if check and verdict.exit_code:
        raise typer.Exit(verdict.exit_code)


def _show_failure(error: KingbusError, *, as_json: bool) -> None:
    verdict = Verdict(status=DOWN, reason=error.explain())
    if as_json:
        show_json(_as_json(verdict))
    else:
        say(str(verdict))


def _as_json(verdict: Verdict) -> dict[str, Any]:
    return {"verdict": {"status": verdict.status, "reason": verdict.reason}}


def watched(show: Callable[[], None], pause: Callable[[float], None] = time.sleep) -> None:
    """Show it repeatedly, each time on an empty screen, until Ctrl-C."""
    with suppress(KeyboardInterrupt):
        while True:
            page = io.StringIO()
            with redirect_stdout(page):
                show()
            sys.stdout.write((EMPTY_SCREEN if sys.stdout.isatty() else "") + page.getvalue())
            sys.stdout.flush()
            pause(WATCH_SECONDS)


def _show_or_complain(admin: str, token_file: "Path | None", *, verbose: bool) -> None:
    """Show the status or the error, because a watching user wants to see when the node is back.

    Raises AdminApiError if the credentials or the authority are wrong, which does not pass.
    """
    from kingbus.admin.client import AdminApiError, UntrustedError

    try:
        facts = facts_of(admin, token_file)
    except AdminApiError as error:
        if error.status in {401, 403} or isinstance(error, UntrustedError):
            raise
        say(f"{DOWN} {error}")
    else:
        _show(facts, verbose=verbose)


def facts_of(admin: str, token_file: "Path | None") -> dict[str, Any]:
    """The data of one node's routes, for `status` and `doctor`."""
    from kingbus.admin.client import AdminApiError

    with client(admin, token_file, asks_others=True) as api:
        facts: dict[str, Any] = {
            "node": api.ask("GET", "/status"),
            "cluster": api.ask("GET", "/cluster"),
            "server": api.ask("GET", "/binlog/server/status"),
            "archive": api.ask("GET", "/archive"),
        }
        try:
            facts["source"] = api.ask("GET", "/binlog/syncer/status")
        except AdminApiError as error:
            # The rest is also useful without a leader.
            facts["source"] = {"status": None, "error": str(error)}
            if error.status == _FORBIDDEN:
                facts["source"]["forbidden"] = True
        facts |= {"channels": [], "cluster_status": None, "failed": {}}
        for key, path in (("channels", "/channels"), ("cluster_status", "/cluster/status")):
            try:
                facts[key] = api.ask("GET", path)
            except AdminApiError as error:
                if error.status not in _NO_FAULT:
                    facts["failed"][path] = str(error)
        facts["cluster"] = _as_of(facts["cluster_status"], facts["cluster"])
        named = [each["name"] for each in facts["channels"] if each["name"]]
        facts["named_sources"] = {}
        for name in named if facts["source"]["status"] else ():  # each would wait for a leader
            try:
                facts["named_sources"][name] = api.ask(
                    "GET", "/binlog/syncer/status" + query_of(name)
                )
            except AdminApiError as error:
                if error.status not in _NO_FAULT:
                    facts["named_sources"][name] = {"status": None, "error": str(error)}
    return facts


def _as_of(status: dict[str, Any] | None, cluster: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The members of `GET /cluster`, up or down as in the later reply about all of them.

    While members come and go, the verdict would contradict the table otherwise.
    """
    later = {each["Id"]: each for each in status["members"]} if status is not None else {}

    def seen(member: dict[str, Any]) -> dict[str, Any]:
        if (told := later.get(member["Id"])) is None:
            return member
        return member | {"isUp": told["isUp"], "isLeader": told["role"] == "leader"}

    return list(map(seen, cluster))


def _verdict(facts: dict[str, Any]) -> Verdict:
    return verdict_of(
        facts["cluster"],
        facts["source"],
        facts["named_sources"],
        facts["cluster_status"],
        facts["failed"],
    )


def _show(facts: dict[str, Any], *, verbose: bool) -> None:
    say(str(_verdict(facts)))
    for warning in warnings_of(facts):
        say(f"! {warning}")
    for each in (*lost(facts), *lateness({**facts, "now": time.time()})):
        say(f"! {each.subject}: {each.problem}")
    say("\nMEMBERS")
    show_table(member_rows(facts), MEMBER_COLUMNS)
    say("\nSOURCE")
    if sources := source_rows(facts):
        show_table(sources, SOURCE_COLUMNS)
    else:
        say(facts["source"]["error"] or "none: kingbus source set")
    say("\nREPLICAS")
    replicas, away = replica_rows(facts), away_rows(facts)
    if replicas:
        show_table(replicas, REPLICA_COLUMNS)
    else:
        say("none is attached" if away else "none")
    if away:
        say("\nREPLICAS THAT ARE AWAY")
        show_table(away, AWAY_COLUMNS)
    recoveries = facts["node"].get("recoveries", [])
    if recoveries:
        say("\nRECOVERIES")
        show_table([each | each["end"] for each in recoveries], RECOVERY_COLUMNS)
    if facts["archive"] is not None:
        say("\nARCHIVE")
        show_facts(facts["archive"])
    if verbose:
        _show_inside(facts)


def _show_inside(facts: dict[str, Any]) -> None:
    """Show details of the node that answers."""
    from kingbus.cli.channel import show_channels
    from kingbus.cli.members import show_members

    left_out = {"recoveries", "certificates", "warnings"}
    node = {key: value for key, value in facts["node"].items() if key not in left_out}
    say("\nNODE")
    show_facts(node | {"at_rest": _at_rest(node.get("at_rest"))})
    say("\nADDRESSES")
    show_members(facts["cluster"], as_json=False)
    say("\nRECEIVER")
    show_facts(facts["source"])
    if len(facts["channels"]) > 1:
        say("\nCHANNELS")
        show_channels(facts["channels"], as_json=False)
    if certificates := facts["node"].get("certificates"):
        say("\nCERTIFICATES")
        show_table(certificates, _CERTIFICATE_COLUMNS)


def _at_rest(facts: dict[str, Any] | None) -> str | None:
    """One line: how entries are stored, what that saves, and for how much of the log."""
    if facts is None:
        return None
    words = []
    if facts["compress"] != "none":
        words.append(f"{facts['compress']} level {facts['level']}")
    if facts["encrypt"] != "none":
        words.append(f"sealed with {facts['encrypt']} {facts['key_id']}")
    if facts["ratio"] is not None:
        words.append(
            f"{facts['stored_bytes']} bytes stored for {facts['data_bytes']} (x {facts['ratio']})"
        )
    segments = f"of {facts['segments']} segments {facts['transformed_segments']} transformed, "
    return ", ".join(words or ["unchanged"]) + f"; {segments}{facts['sealed_segments']} sealed"
