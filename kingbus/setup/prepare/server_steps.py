"""Says in which order the operator gives the servers their settings. No I/O.

A server is restarted only if `apply` would refuse it otherwise. All else is set while it runs, or waits for its next
start.

The steps come with the commands that put a file where the server reads its options.
"""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import PurePosixPath
from typing import Final

from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import escape_to_one_line, quote_shell_word
from kingbus.setup.prepare.settings import GTID_OPTIONS, Needs
from kingbus.setup.prepare.survey import Server
from kingbus.setup.prepare.topology import describe_unlisted

_GTID_MODES: Final = ("OFF", "OFF_PERMISSIVE", "ON_PERMISSIVE", "ON")
_FOR_NEW_SESSIONS: Final = ("binlog_format", "binlog_row_image")
_PLACES: Final = (
    "/etc/my.cnf.d",
    "/etc/my.cnf",
    "/etc/mysql/conf.d",
    "/etc/mysql/mysql.conf.d",
    "/etc/mysql/mariadb.conf.d",
    "/etc/mysql/my.cnf",
)
"""The files and included directories of the usual packages. A line at the end of a later one wins."""
_DEFAULT_PORT: Final = 3306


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


def find_place(server: Server) -> str:
    """Return the option file or included directory that the server reads last, or "" if it does not show any."""
    places = [
        parent if (parent := str(PurePosixPath(file).parent)) in _PLACES else file
        for file in sorted(server.inspection.option_files)
        if file.startswith("/") and file.isprintable()
    ]
    return max(places, key=lambda each: _PLACES.index(each) if each in _PLACES else len(_PLACES), default="")


def list_copy_commands(server: Server, file: str, site: Sequence[Server], *, after: bool = False) -> list[str]:
    """Word the commands that add `file` to the server's options, unless they could hit another server."""
    place, remark = find_place(server), ""
    if not place and _is_packages_server(server, site):
        place = "/etc/mysql/my.cnf" if _is_on_debian(server) else "/etc/my.cnf"
        remark = "  # the usual file; the server does not show its own"
    if not place or any(find_place(each) == place for each in _neighbours(server, site)):
        return []
    sudo, source = f"ssh {quote_shell_word(_host(server))} sudo", quote_shell_word(file)
    if place in _PLACES and place.endswith(".d"):
        # It is appended to, because the file of a later `prepare` lacks the lines that are in effect by then.
        own = f"{place}/zz-kingbus{'-after' if after else ''}.cnf"
        return [f"{sudo} tee -a {own} < {source} > /dev/null", f"{sudo} chmod 644 {own}"]
    # The remote shell reads the path a second time.
    return [f"{sudo} tee -a {quote_shell_word(quote_shell_word(place))} < {source} > /dev/null{remark}"]


def list_restart_commands(server: Server, site: Sequence[Server]) -> list[str]:
    """Word the command that restarts the server, unless the package's unit could be another server's."""
    if not _is_packages_server(server, site):
        return []
    unit = "mariadb" if server.facts.dialect.is_mariadb else "mysql" if _is_on_debian(server) else "mysqld"
    return [f"ssh {quote_shell_word(_host(server))} sudo systemctl restart {unit}"]


def with_commands(sentence: str, commands: Sequence[str]) -> str:
    """Put commands under the sentence of a printed list."""
    return "\n       ".join(map(escape_to_one_line, [sentence, *commands]))


def _host(server: Server) -> str:
    return Address.parse(server.address).host


def _neighbours(server: Server, site: Sequence[Server]) -> list[Server]:
    return [each for each in site if each.address != server.address and _host(each) == _host(server)]


def _is_packages_server(server: Server, site: Sequence[Server]) -> bool:
    return Address.parse(server.address).port == _DEFAULT_PORT and not _neighbours(server, site)


def _is_on_debian(server: Server) -> bool:
    has_its_files = any(each.startswith("/etc/mysql/") for each in server.inspection.option_files)
    return has_its_files or "/run/mysqld/" in server.variables.get("socket", "")
