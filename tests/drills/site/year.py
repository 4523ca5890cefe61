"""The steps of a site's year, from the upgrade of the last release until none of its first machines is left."""

import json
import shlex

from tests.drills.site import installation, operations, proxies
from tests.drills.site.databases import Database
from tests.drills.site.machines import Machine
from tests.drills.site.pages import Section, expect, fitted
from tests.drills.site.sites import Site, at_once
from tests.drills.site.tasks import change, provide_blank_machine
from tests.support.installations import REPOSITORY

_PAGE = "changing-a-site.md"
_FIRST_MACHINES = ("db1", "db2", "db3")
_FILES = "sha256sum /etc/kingbus*/* /etc/systemd/system/kingbus*.service"
_PROCESSES = "systemctl show --value --property=MainPID kingbus kingbus-guard"


def _commands(heading: str, block: int = 0) -> list[str]:
    return Section(_PAGE, heading).block("sh", block).splitlines()


def _install_command(machine: Machine) -> str:
    return fitted(_commands("Upgrading", 1)[0], {"db1": machine.name})


def upgrade(site: Site) -> None:
    """Upgrade the leader first, beginning with its old bundle, and then the two others at the same time."""
    members = json.loads(site.run("kingbus cluster upgrade-check --json", codes=(0, 1)))["members"]
    (leader,) = (each["name"] for each in members if each["role"] == "leader")
    first, *others = sorted(site.nodes, key=lambda each: each.name != leader)
    renewal = Section("upgrading.md", "A newer Python").block("sh").strip()
    pip = f"{renewal} && {installation.with_wheel(_commands('Upgrading')[0])}"
    site.type(f"ssh {first.name} {shlex.quote(pip)}")
    _try_without_a_spare_node(site, first, stopped=others[0])
    _kill_installs(site, first)
    site.type(pip)
    installation.follow_steps(site, site.type(Section(_PAGE, "Upgrading").quoted("kingbus setup update")))
    expect("the node has caught up", site.type(_install_command(first)))
    at_once(lambda machine: site.type(f"ssh {machine.name} {shlex.quote(pip)}"), others)
    at_once(lambda machine: expect("restarting kingbus ", site.type(_install_command(machine))), others)

    version = site.run("kingbus --version").split()[1]
    assert site.run("kingbus cluster upgrade-check").count(version) == len(site.nodes), "a node runs the old release"
    expect("mariadb.service", first.run("systemctl show --property=Before kingbus"))
    for machine in site.nodes:
        _check_shares(machine)
    before = first.run(_PROCESSES)
    site.run(_install_command(first))
    assert first.run(_PROCESSES) == before, "a repetition has restarted a service"
    site.wait_until_protected()
    installation.check_status_on(site, first)


def _check_shares(machine: Machine) -> None:
    """Both running services must have left the database's slice, and have a larger weight than that."""
    for unit, pid in zip(("kingbus", "kingbus-guard"), machine.run(_PROCESSES).split(), strict=True):
        expect(f"::/{unit}.service", machine.run(f"cat /proc/{pid}/cgroup"))
        expect("CPUWeight=1000", machine.run(f"systemctl show --property=CPUWeight {unit}"))


def _try_without_a_spare_node(site: Site, machine: Machine, *, stopped: Machine) -> None:
    before = machine.run(f"{_FILES}; {_PROCESSES}")
    stopped.run("systemctl stop kingbus")
    expect(f"cannot spare it: {stopped.name} does not answer", site.run(_install_command(machine), codes=(1,)))
    assert machine.run(f"{_FILES}; {_PROCESSES}") == before, "a refusal has changed the machine"
    stopped.run("systemctl start kingbus")
    site.wait_until_protected()


def _kill_installs(site: Site, machine: Machine) -> None:
    """Kill `install` at one step after the other. Each repetition must get further."""
    machine.write("/srv/dying_install.py", (REPOSITORY / "tests/support/dying_install.py").read_text())
    for step in ("1", "daemon-reload", "--now kingbus", "restart kingbus-guard"):
        dying = f"/opt/kingbus/bin/python /srv/dying_install.py \"'{step}'\""
        site.run(fitted(_install_command(machine), {"kingbus setup install": dying}), codes=(137, 255))


def lose_primary(site: Site) -> None:
    lost = site.source
    operations.cut_power_of_source(site)
    site.discard(lost.machine)


def replace_machine(site: Site) -> None:
    site.change_address("db1")
    site.replicas.append(provide_blank_machine(site, "db1"))
    change(site, _commands("Replacing a machine")[0])
    site.wait_until_protected()


def switch_to_replacement(site: Site) -> None:
    """Switch over to the replacement and back. HAProxy has read its file while that name had another address."""
    former = site.source
    _switch_to(site, site.server("db1"))
    _switch_to(site, former)


def add_machine(site: Site) -> None:
    site.replicas.append(provide_blank_machine(site, "db4"))
    change(site, _commands("Adding a machine")[0])
    site.wait_until_protected()


def change_secrets(site: Site) -> None:
    """Replace the secrets. Nothing in the old folder may work afterwards, and no binary log may have a password."""
    site.run("cp -a site old-site")
    change(site, _commands("New secrets")[0])
    proxies.reload(site)  # for the new authority
    site.wait_until_protected()
    old, new = site.read_accounts("old-site"), site.read_accounts("site")
    for server in site.servers:
        for key in ("relay", "guard"):
            assert server.accepts(*new[key]), f"{server.address} refuses the new password of the {key}"
            assert not server.accepts(*old[key]), f"{server.address} accepts the old password of the {key}"
        (logs,) = server.query("SELECT @@log_bin_basename")
        passwords = " ".join(f"-e {password}" for _, password in (*old.values(), *new.values()))
        server.machine.run(f"grep -lF {passwords} {logs}.*", codes=(1,))
    for key in ("admin", "guard_admin"):
        for accounts, code in ((new, 0), (old, 1)):
            site.run(f"echo {':'.join(accounts[key])} > token; kingbus member list --token-file token", codes=(code,))
    outdated = fitted(_install_command(site.nodes[0]), {"site/": "old-site/"})
    expect("this bundle is outdated", site.run(outdated, codes=(1,)))
    site.run("rm -r old-site token")


def lose_folder(site: Site) -> None:
    """Lose the folder together with the stored login."""
    site.run("kingbus logout; rm -r site")
    fetch, update, _, delete = _commands("A lost folder")
    site.type(fetch)
    site.effort.secrets_copied += 1
    change(site, f"{update} --proxy-bind 0.0.0.0:3306")
    site.type(delete)
    site.wait_until_protected()


def retire_machine(site: Site) -> None:
    _retire(site, _first_replica(site))


def add_retired_node(site: Site) -> None:
    """Give the retired machine a node again. It still has the removed member's directory."""
    (machine,) = (each for each in site.machines if each not in {site.operator, *site.nodes})
    site.nodes.append(machine)
    change(site, f"kingbus setup update --add-node {machine.name} --as dba")
    machine.run("test -s /var/lib/kingbus/removed-1/identity.json")
    site.wait_until_protected()


def retire_dead_node(site: Site) -> None:
    site.discard(machine := site.nodes[-1])
    change(site, fitted(_commands("Retiring a machine")[0], {"db3": machine.name}))
    site.wait_until_protected()


def exchange_replica(site: Site) -> None:
    _exchange(site, "db5")


def switch_over(site: Site) -> None:
    """Try to retire the primary, and switch over to a new machine as the refusal says."""
    removal = fitted(_commands("Retiring a machine")[0], {"db3": site.source.machine.name})
    expect("kingbus source failover --to", site.run(removal, codes=(1,)))
    _switch_to(site, site.replicas[-1])


def _switch_to(site: Site, server: Database) -> None:
    former, site.source = site.source, server
    site.replicas.remove(server)
    command = Section(_PAGE, "Retiring a machine").quoted("kingbus source failover")
    site.type(fitted(command, {"db2": site.source.machine.name}))
    site.type(f"kingbus source rejoin {former.address} --as dba")
    site.replicas.append(former)
    assert site.writers.wait_for_commit().server_id == site.source.machine.number, "the proxy has not followed"
    site.writers.wait_for_pool(server)
    site.wait_until_protected()


def exchange_former_primary(site: Site) -> None:
    _exchange(site, "db6")
    assert not {each.name for each in site.machines} & {*_FIRST_MACHINES}


def lose_last_primary(site: Site) -> None:
    """Show that the failover which the status calls ready works with only new machines and secrets."""
    lose_primary(site)


def _first_replica(site: Site) -> Database:
    return next(each for each in site.replicas if each.machine.name in _FIRST_MACHINES)


def _exchange(site: Site, name: str) -> None:
    retired = _first_replica(site)
    site.replicas.append(provide_blank_machine(site, name))
    _retire(site, retired, f" --add {name}")
    site.discard(retired.machine)


def _retire(site: Site, server: Database, more: str = "") -> None:
    update, _, disable = (each.replace("db3", server.machine.name) for each in _commands("Retiring a machine"))
    count = "SELECT COUNT(*) FROM shop.ledger"
    rows = int(server.query(count)[0])
    change(site, update + more)
    site.type(disable)
    assert int(server.query(count)[0]) >= rows, "the retired server has lost rows"
    site.forget(server.machine)
    site.wait_until_protected()


STEPS = (
    upgrade,
    lose_primary,
    replace_machine,
    switch_to_replacement,
    add_machine,
    change_secrets,
    lose_folder,
    retire_machine,
    add_retired_node,
    retire_dead_node,
    exchange_replica,
    switch_over,
    exchange_former_primary,
    lose_last_primary,
)
PROMOTIONS = (lose_primary, switch_to_replacement, switch_over, lose_last_primary)
"""The only steps that the application may notice."""
