"""Brings the servers' files of `my.cnf` lines up to date. No I/O.

A file only grows. It may have been copied to its server, where the lines that are in effect must stay.
"""

import itertools
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from kingbus.base.inputs.addresses import Address
from kingbus.setup.folder.folder import Folder
from kingbus.setup.folder.site import Site
from kingbus.setup.prepare import settings
from kingbus.setup.prepare.server_steps import describe_after_step
from kingbus.setup.prepare.survey import Server
from kingbus.setup.prepare.topology import names_of
from kingbus.setup.running import servers
from kingbus.setup.running.state import ServerState, SiteState


def list_needs(site: Site, state: SiteState, primary: ServerState, seeds: Collection[str]) -> Iterator[settings.Needs]:
    ours, given = state.cluster.names | names_of([each.survey for each in state.servers]), set[int]()
    for server in state.servers:
        if server.address in seeds:
            taken, number = servers.find_taken_ids(server, state), server.facts.server_id
            if number in taken:
                # Above the others if possible, because lower ones may be those of retired servers.
                first = max(each for each in taken if each < 1 << 30)
                number = next(each for each in itertools.count(first) if each not in taken | given)
                given.add(number)
            yield settings.assess_empty(server.survey, primary.survey, server_id=number)
        elif Address.parse(server.address) in site.servers:
            yield settings.assess_server(server.survey, primary.survey, ours)


def build_files(before: Folder, site: Site, found: Sequence[settings.Needs]) -> dict[str, str]:
    files = {
        site.cnf_file(server, after=after): before.option_files.get(before.site.cnf_file(server, after=after), "")
        for server in site.servers
        if server in before.site.servers
        for after in (False, True)
    }
    for needs in found:
        for after, lacked, text in ((False, needs.before, needs.before_cnf()), (True, needs.after, needs.after_cnf())):
            if lacked:
                name = site.cnf_file(Address.parse(needs.server.address), after=after)
                files[name] = merge(files.get(name, ""), text)
    return {name: text for name, text in files.items() if text}


def list_steps_for_changed_files(before: Folder, now: Folder, path: Path, site: Sequence[Server]) -> Iterator[str]:
    """Say how the servers that are in use get new lines for their next start."""
    for server in site:
        name = now.site.cnf_file(Address.parse(server.address), after=True)
        has_changed = now.option_files.get(name) not in {None, before.option_files.get(name)}
        if has_changed and server.address not in now.site.changes.new_servers:
            yield describe_after_step(server, str(path / name), site)


def merge(kept: str, wanted: str) -> str:
    """Add the options of `wanted` that `kept` lacks, each after its comment."""
    if not kept:
        return wanted
    lines, comment = kept.splitlines(), []
    for line in wanted.splitlines():
        if line.startswith("#"):
            comment = [line]
        elif line and line not in lines:
            name = line.partition("=")[0].strip()
            lines = [*(each for each in lines if each.partition("=")[0].strip() != name), *comment, line]
            comment = []
    return "".join(f"{line}\n" for line in lines)
