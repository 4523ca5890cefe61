"""A server that was recovered without a mistake becomes a site's primary, by the commands of the manual."""

from functools import partial

import pytest

from tests.drills.site.pages import Section
from tests.support import seeds, servers
from tests.support.backups import last_gtid
from tests.support.promotions import reconnect
from tests.support.scenes.changing_site import ChangingSite
from tests.support.scenes.setups import address_of
from tests.support.servers import ADMIN_USER, MySQLServer
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]


def paste(site: ChangingSite, named: dict[str, MySQLServer], command: str) -> str:
    """Run a command with the test's addresses and folder, and confirm its question."""
    given = command.split()[1:]
    words = [address_of(named[each]) if each in named else ADMIN_USER if each == "dba" else each for each in given]
    if words[0] == "setup":
        return site.run(*words, str(site.folder), *["--yes"] * (words[1] == "apply"))
    if words[1] != "seed":
        return site.run(*words)
    server = named[given[2]]
    more = ["--with", seeds.backing_up(server)] if site.is_mariadb else []
    said = seeds.supervised(server, partial(site.run, *words, *more))
    reconnect(server)
    return said


@pytest.mark.parametrize("installation", [servers.mariadb, servers.modern])
def test_the_recovered_server_becomes_the_primary_and_no_server_keeps_the_mistake(world: World, installation) -> None:
    site, section = ChangingSite(world, installation()), Section("recovery.md", "Making the restored server the source")
    restored = site.blank_server(7)
    named = {f"db{n}:3306": each for n, each in enumerate(site.servers, 1)} | {"db7:3306": restored}
    run = partial(paste, site, named)
    site.primary.execute("INSERT INTO shop.documents VALUES (1, 'kept')")
    # A new table that is filled only after the mistake might be a copy, which the recovery would doubt.
    with site.application(site.primary):
        site.await_commits()
    run("kingbus instance seed db7:3306 --from db1:3306 --as dba --no-promote")
    run("kingbus instance remove db7:3306")
    restored.stop_replica()
    restored.execute("RESET REPLICA ALL")
    restored.execute("SET GLOBAL read_only = OFF")
    site.primary.execute("DROP TABLE shop.documents")
    mistake = last_gtid(site.primary, site.primary.gtid_executed())
    with site.application(site.primary):
        site.await_commits()
    site.check(site.primary, site.replicas)
    run(f"kingbus recover run --target db7:3306 --as dba --without {mistake}")

    for command in section.commands(0):
        run(command)
    assert address_of(restored) in (site.folder / "haproxy.cfg").read_text()
    reconnect(restored)
    with site.application(restored):
        said = [run(command) for command in section.commands(1)]
        site.await_commits()

    assert section.quoted("Automatic failover") in said[-1]
    site.check(restored, site.servers)
    assert [each.value("SELECT body FROM shop.documents") for each in site.servers] == [b"kept"] * 3
