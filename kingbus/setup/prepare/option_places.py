"""Finds where a server reads its options, and words the commands that put a file there. No I/O."""

from collections.abc import Sequence
from pathlib import PurePosixPath
from typing import Final

from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import escape_to_one_line, quote_shell_word
from kingbus.setup.prepare.survey import Server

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
