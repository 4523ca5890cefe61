"""Says in which order the operator gives the servers their settings. No I/O.

A server is restarted only if `apply` would refuse it otherwise. All else is set while it runs, or waits for its next
start.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from kingbus.setup.prepare.option_places import list_copy_commands, list_restart_commands, with_commands
from kingbus.setup.prepare.settings import GTID_OPTIONS, Needs
from kingbus.setup.prepare.survey import Server
from kingbus.setup.prepare.topology import describe_unlisted

_GTID_MODES: Final = ("OFF", "OFF_PERMISSIVE", "ON_PERMISSIVE", "ON")
_FOR_NEW_SESSIONS: Final = ("binlog_format", "binlog_row_image")


def list_steps(found: Sequence[Needs], files: Mapping[str, str], site: Sequence[Server]) -> Iterator[str]:
    """Say what to do before `apply`. `files` names each address's file of lines."""
    servers = [needs.server for needs in found if not needs.is_empty]
    to_gtids, has_unlisted = list(_gtid_steps(servers)), any(describe_unlisted(servers))
    if to_gtids and has_unlisted:
        yield "Take each of the steps for GTIDs at the unlisted replicas too, or they will stop."
    yield from to_gtids
    # A replica that logs statements stops at the first row event, so the primary comes last.
    for needs in sorted(found, key=lambda each: each.is_primary):
        if needs.is_primary and has_unlisted and "binlog_format" in needs.options:
            yield "Make sure that no unlisted replica has binlog_format = STATEMENT, or it will stop."
        if needs.before:
            yield _describe_step(needs, files[needs.server.address], site)


def describe_after_step(server: Server, file: str, site: Sequence[Server]) -> str:
    sentence = f"Add {file} to the my.cnf of {server.address}. It needs no restart."
    return with_commands(sentence, list_copy_commands(server, file, site, after=True))


def _describe_step(needs: Needs, file: str, site: Sequence[Server]) -> str:
    server, fixes = needs.server, needs.fixes(needs.before)
    step, commands = f"At {server.address}, add the lines of {file} to my.cnf.", list_copy_commands(server, file, site)
    if names := ", ".join(fixes.options_on_command_line):
        step += f" Remove these options from its command line: {names}."
    if not _needs_restart(needs):
        step += " The server can keep running."
        if later := [e for e in fixes.options_needing_restart if e not in {*GTID_OPTIONS, *_FOR_NEW_SESSIONS}]:
            step += f" Its next start applies {', '.join(later)}."
        logging = _list_logging_statements(needs)
        if logging and needs.is_primary:
            step += " The changes of an open session can be undone only once it has reconnected."
        return with_commands(step + _run([*fixes.statements, *logging]), commands)
    step += _run([each for each in fixes.statements if not each.startswith("SET GLOBAL")])
    if needs.is_primary:
        step += " Then restart the primary, last of all; writes fail meanwhile."
    else:
        step += f" Then restart that {'server' if needs.is_empty else 'replica, and check that it replicates'}."
    return with_commands(step, [*commands, *list_restart_commands(server, site)])


def _needs_restart(needs: Needs) -> bool:
    if needs.is_empty:
        return bool(needs.required)
    return bool(set(needs.fixes(needs.required).options_needing_restart) - GTID_OPTIONS)


def _list_logging_statements(needs: Needs) -> list[str]:
    """Set how new sessions log their changes. An applier is a session too, so it begins anew."""
    facts, options = needs.server.facts, needs.options
    sets = [f"SET GLOBAL {name} = '{options[name]}'" for name in _FOR_NEW_SESSIONS if name in options]
    stops, starts = (
        [facts.dialect.statement_for_channel(verb, each.name, "SQL_THREAD") for each in facts.links if each.applies]
        for verb in (facts.dialect.stop_replica_statement, facts.dialect.start)
    )
    return sets and [*stops, *sets, *starts]


def _run(statements: Sequence[str]) -> str:
    return f" Run there: {'; '.join(statements)};" if statements else ""


def _gtid_steps(servers: Sequence[Server]) -> Iterator[str]:
    """List MySQL's steps to GTIDs. A server with ON cannot replicate with one that has OFF."""
    if lax := [e.address for e in servers if e.variables.get("enforce_gtid_consistency", "ON") != "ON"]:
        yield (
            "Make sure that the applications use no statement that GTIDs forbid; with enforce_gtid_consistency = WARN, "
            f"the primary logs each. Then run at {', '.join(reversed(lax))}: SET GLOBAL enforce_gtid_consistency = ON;"
        )
    for rank, mode in enumerate(_GTID_MODES):
        behind = [e.address for e in servers if e.variables.get("gtid_mode") in _GTID_MODES[:rank]]
        if behind and mode == "ON":
            yield (
                "Wait until the status Ongoing_anonymous_transaction_count has been 0 at every "
                "server, and the replicas have applied all that the primary had by then."
            )
        if behind:
            yield f"Run at {', '.join(behind)}: SET GLOBAL gtid_mode = {mode};"
