"""Carry out a change of the site by pasting what `setup update` prints, and count the operator's work."""

import re

from tests.drills.site import installation, proxies
from tests.drills.site.databases import Database
from tests.drills.site.pages import expect
from tests.drills.site.sites import Site

COOL_DOWN_SECONDS = 600


def provide_blank_machine(site: Site, name: str) -> Database:
    """Boot a machine that has kingbus, and an empty server with default settings and the administrator's account."""
    server = site.new_server(name)
    server.machine.boot()
    installation.equip(site, server.machine)
    server.install(is_source=False)
    server.execute(";\n".join(installation.DBA_ACCOUNT))
    return server


def change(site: Site, update: str) -> None:
    """Run `update`, and then do all that it and `apply` ask for."""
    told = site.type(update)
    installation.follow_steps(site, told)
    *installs, apply = re.findall(r"^  (\S.*)", told.partition("\nNext:\n")[2], re.MULTILINE)
    for command in installs:
        site.type(command)
    proxies.heed_update(site, told)
    # The guards' pause after a failover is the only excuse for exit status 1. It is 4 while an option file is due.
    told = site.type(f"{apply} --yes || echo failed with $?")
    is_pausing = "failed with" in told.splitlines()[-1] and "would restart writable" not in told
    if is_pausing:
        expect("all is set up", told)
    installation.paste_remaining_lines(site, told)
    if is_pausing:
        site.wait_for_status("Automatic failover: ready", seconds=COOL_DOWN_SECONDS + 60)
