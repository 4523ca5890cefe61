"""The steps of a site's bad days and its patch day, with the manual's commands pasted on a terminal as printed.

The manual's examples have db1 as the primary, so the operator switches back to it after each failover.
"""

import re

from tests.drills.site import installation, operations, proxies, year
from tests.drills.site.machines import CommandError
from tests.drills.site.pages import Section, expect, fitted
from tests.drills.site.sites import Site, at_once
from tests.drills.site.tasks import COOL_DOWN_SECONDS, provide_blank_machine
from tests.support.waiting import wait_for

_PATCH_DAY = ("changing-a-site.md", "Patch day")
_LOST_MAJORITY = ("disasters.md", "A lost majority")
_ALL_LOST = ("disasters.md", "Everything lost but the archive")
_EXAMPLE_GTID = "3e11fa47-71ca-11e1-9e33-c80aa9429562:4711"
_ORDERS = """CREATE TABLE shop.orders (id INT PRIMARY KEY, price DECIMAL(9, 2), placed TIMESTAMP(6) NULL, note TEXT);
INSERT INTO shop.orders SELECT 200 * a.id + b.id, b.id / 7, NOW(6), NULLIF(REPEAT('x', a.id), '')
FROM shop.accounts a, shop.accounts b WHERE a.id < 10"""


def undo_delete(site: Site) -> None:
    section = Section("undo.md", "Undoing a mistake")
    find, dry_run, apply = section.indented()
    # Reading the accounts without locks keeps the application out of a deadlock.
    site.source.execute(f"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED;\n{_ORDERS}")
    checksum = "CHECKSUM TABLE shop.orders"
    whole = site.source.query(checksum)
    site.source.execute("DELETE FROM shop.orders WHERE id >= 500")
    damaged = site.source.query(checksum)
    (gtid,) = re.findall(r"kingbus recover undo (\S+)", site.answer(find))
    expect(section.quoted("Nothing was changed"), site.answer(fitted(dry_run, {_EXAMPLE_GTID: gtid})))
    assert site.source.query(checksum) == damaged != whole
    expect(section.quoted("The result is exact"), site.answer(fitted(apply, {_EXAMPLE_GTID: gtid})))
    assert site.source.query(checksum) == whole, "the undo has not restored the table"


def replace_dead_primary(site: Site) -> None:
    section = Section("changing-a-site.md", "Replacing a machine")
    _provide(site, "db1")
    site.run(section.quoted("ssh-keygen"))
    _paste_change(site, section.commands(), may_pause=True)


def _provide(site: Site, *names: str) -> None:
    """Boot blank machines, unless an earlier attempt on a held site has done so."""
    missing = set(names) - {each.machine.name for each in site.replicas}
    # Not in threads, because systemd-nspawn is killed when the thread that started it ends.
    site.replicas += [provide_blank_machine(site, name) for name in sorted(missing)]


def _paste_change(site: Site, commands: list[str], *, may_pause: bool = False) -> None:
    """Paste `update`, `install` and `apply`, and do what they ask for."""
    update, *installs, apply = commands
    installation.follow_steps(site, told := site.answer(update))
    site.answer("\n".join(installs))
    proxies.heed_update(site, told)
    told = site.answer(apply, codes=(0, 1, 4) if may_pause else (0, 4))
    if not (may_pause and "all is set up" in told) and "would restart writable" not in told:
        expect("Automatic failover: ready", told)
    installation.paste_remaining_lines(site, told)
    if may_pause:
        wait_for(
            lambda: "Automatic failover: ready" in site.run("kingbus status"),
            what="the end of the guards' pause",
            seconds=COOL_DOWN_SECONDS + 60,
            every=5,
        )
    site.wait_until_protected()
    installation.check_readiness(site)


def switch_back(site: Site) -> None:
    _switch(site, fitted(Section(*_PATCH_DAY).block("sh", 5), {"db2": site.source.machine.name}), to="db1")


def _switch(site: Site, commands: str, *, to: str) -> None:
    told = site.answer(commands)
    expect(f"{to}:3306 is writable", told)
    expect(f"{site.source.address} is a read-only replica", told)
    _expect_primary(site, to)
    site.wait_until_protected()


def _expect_primary(site: Site, name: str) -> None:
    site.source = site.server(name)
    site.replicas = [each for each in site.servers if each is not site.source]
    assert site.writers.wait_for_commit().server_id == site.source.machine.number, "the proxy has not followed"


def lose_majority(site: Site) -> None:
    """Lose db2, and then the primary with the leader. In this order, db3's log has every confirmed commit."""
    section = Section(*_LOST_MAJORITY)
    if site.source.machine.is_running:  # unless a held site repeats the step
        operations.make_leader(site, site.source.machine)
        site.discard(site.server("db2").machine)
        site.writers.wait_for_commit()
        site.discard(site.source.machine)
    wait_for(lambda: "DOWN 1 of 3" in site.run("kingbus status", codes=(0, 1)), what="the verdict DOWN", every=2)

    expect(section.quoted("Last index"), site.answer(section.block("sh", 0), codes=(2,)))
    told = site.answer(section.block("sh", 1))
    expect(section.quoted("db3 is the only voter"), told)
    expect("kingbus setup update --replace", told)
    _log_in(site, *section.commands(2))
    expect(section.quoted("db3:3306 is writable"), site.answer(section.block("sh", 3)))
    _expect_primary(site, "db3")
    expect("promotion-commits", site.run("kingbus status --json"))
    site.answer(section.quoted("kingbus source review"))
    site.answer(section.block("sh", 4))


def _log_in(site: Site, show_password: str, login: str) -> None:
    token = f"dba:{site.run(show_password).strip()}"
    wait_for(lambda: site.answer(login, token), what="a login", seconds=60, every=1, tolerate=(CommandError,))


def replace_majority(site: Site) -> None:
    _provide(site, "db1", "db2")
    forget_keys, *commands = Section(*_LOST_MAJORITY).commands(5)
    site.run(forget_keys)
    _paste_change(site, commands)


def switch_with_guards_account(site: Site) -> None:
    promote = Section("incident.md", "Where to run the commands").block("sh").strip()
    _switch(site, f"{promote}\nkingbus source rejoin {site.source.address} --as dba", to="db2")
    switch_back(site)


def patch_replicas(site: Site) -> None:
    _wait_for_patch_check(site)
    site.answer(Section("members.md", "Starting and stopping").block("sh"))
    _wait_for_patch_check(site)
    _reboot(site, "db3", block=1)
    _reboot(site, "db2", block=2)


def switch_for_patch(site: Site) -> None:
    _switch(site, Section(*_PATCH_DAY).block("sh", 3), to="db2")


def patch_former_primary(site: Site) -> None:
    _wait_for_patch_check(site)
    _reboot(site, "db1", block=4)


def end_patch_day(site: Site) -> None:
    switch_back(site)


def _reboot(site: Site, name: str, *, block: int) -> None:
    site.run(Section(*_PATCH_DAY).block("sh", block), codes=(0, 255))  # sshd may end before it has answered
    site.server(name).machine.finish_reboot()
    _wait_for_patch_check(site)
    site.server(name).query("DO 0")  # the check must not pass while the server is down


def _wait_for_patch_check(site: Site) -> None:
    section = Section(*_PATCH_DAY)

    def passes() -> bool:
        told = site.run(section.block("sh"))
        assert told.startswith("OK") and told.count(" replicating ") >= 2 and "not replicating" not in told, told
        for beginning in ("Automatic failover", "Each member"):
            expect(section.quoted(beginning), told)
        return True

    wait_for(passes, what="a site that can spare a machine", seconds=120, every=2, tolerate=(AssertionError,))


def repair_damage(site: Site) -> None:
    """Flip a bit in db2's log, and repair it from db1."""
    section, machine = Section("disasters.md", "Damage"), site.server("db2").machine
    stop, verify, *repair = section.commands()
    site.answer(stop)
    segment = max(machine.path("/var/lib/kingbus/log").glob("*-*.segment"))
    with segment.open("r+b") as file:
        data = file.read()
        file.seek(at := len(data.rstrip(b"\0")) // 2)
        file.write(bytes([data[at] ^ 4]))
    expect("corrupt at byte", site.answer(verify, codes=(1,)))
    site.answer("\n".join(repair))
    site.wait_until_protected()
    site.answer(section.quoted("kingbus cluster scrub"))


def check_archive(site: Site) -> None:
    site.answer(Section("archive.md", "Check").block("sh"))


def lose_all_nodes(site: Site) -> None:
    """Empty all data directories, and go on until the primary commits and the replicas follow it again."""
    section = Section(*_ALL_LOST)
    at_once(lambda node: node.run("systemctl kill -s KILL kingbus; systemctl stop kingbus"), site.nodes)
    at_once(lambda node: node.run("find /var/lib/kingbus -mindepth 1 -delete; systemctl start kingbus"), site.nodes)
    expect("kingbus setup update --replace", site.answer(section.block("sh", 0)))
    show_authority, show_password, login = section.commands(1)
    (fingerprint,) = re.findall(r"\b[0-9a-f]{64}\b", site.run(show_authority))
    _log_in(site, show_password, fitted(login, {"FINGERPRINT": fingerprint}))
    site.answer(section.block("sh", 2) + section.block("sh", 3))


def add_other_nodes(site: Site) -> None:
    _paste_change(site, Section(*_ALL_LOST).commands(4))
    check_archive(site)


STEPS = (
    undo_delete,
    year.lose_primary,
    replace_dead_primary,
    switch_back,
    lose_majority,
    replace_majority,
    switch_with_guards_account,
    repair_damage,
    check_archive,
    lose_all_nodes,
    add_other_nodes,
    patch_replicas,
    switch_for_patch,
    patch_former_primary,
    end_patch_day,
    year.lose_last_primary,
)
PROMOTIONS = (switch_back, switch_with_guards_account, switch_for_patch, end_patch_day)
OUTAGES = (lose_majority, lose_all_nodes)
"""The steps in which writes wait for the operator."""
