"""The steps that lead from running servers to automatic failover, as "Get started" has them."""

import re

from tests.drills.guard.applications import SCHEMA
from tests.drills.site.machines import CommandError, Machine
from tests.drills.site.pages import Section, expect, fitted
from tests.drills.site.sites import DBA_PASSWORD, SOURCE_PASSWORD, WHEELS, Site, at_once
from tests.support.waiting import wait_for

_PAGE = "get-started.md"
DBA_ACCOUNT = (f"CREATE USER dba IDENTIFIED BY '{DBA_PASSWORD}'", "GRANT ALL ON *.* TO dba WITH GRANT OPTION")
_ACCOUNTS = (
    f"CREATE USER repl IDENTIFIED BY '{SOURCE_PASSWORD}'",
    "GRANT REPLICATION SLAVE ON *.* TO repl",
    *DBA_ACCOUNT,
)


def start_databases(site: Site) -> None:
    """Make the site as it is before the set-up: a source under writes, and two direct replicas."""
    for machine in site.machines:
        machine.power_on()
    at_once(Machine.wait_until_booted, site.machines)
    _prepare_login(site, site.operator)
    commands = Section("installing.md", "Install the program").block("sh")
    site.operator.run(with_wheel(commands, is_released=site.is_year))
    site.run("mkdir -p .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519")
    at_once(lambda machine: equip(site, machine), set(site.machines) - {site.operator})

    at_once(lambda server: server.install(is_source=server is site.source), site.servers)
    site.source.execute(";\n".join([*_ACCOUNTS, *SCHEMA]))
    for replica in site.replicas:
        replica.replicate_from(site.source, SOURCE_PASSWORD)
    site.writers.move_to(site.source.machine.host)


def with_wheel(commands: str, *, is_released: bool = False) -> str:
    """Let pip take the wheel of this tree, or that of the last release, in place of the repository."""
    folder = f"{WHEELS}/released" if is_released else WHEELS
    words = {"conf/constraints.txt .": f"{folder}/constraints.txt --find-links {folder} {folder}/kingbus-*.whl"}
    return fitted(commands, words)


def _prepare_login(site: Site, machine: Machine) -> None:
    machine.write("/etc/pip.conf", "[global]\nno-index = true\nquiet = 1\n")
    if site.user != "root":
        machine.run(f"useradd --create-home {site.user}")
        machine.write(f"/etc/sudoers.d/{site.user}", f"{site.user} ALL=(ALL) NOPASSWD: ALL\n")


def equip(site: Site, machine: Machine) -> None:
    """Let the operator log in, and copy the operator's kingbus to a node's machine."""
    _prepare_login(site, machine)
    key = site.operator.path(f"{site.home}/.ssh/id_ed25519.pub").read_text()
    machine.write(f"{site.home}/.ssh/authorized_keys", key)
    site.run(f"ssh-keyscan -T 60 -t ed25519 {machine.name} >> .ssh/known_hosts")
    if site.cool_down:
        machine.write("/etc/default/guard", f"GUARD_OPTIONS=--as kingbus_guard --cool-down {site.cool_down}\n")
        drop_in = "/etc/systemd/system/kingbus-guard.service.d/cool-down.conf"
        machine.write(drop_in, "[Service]\nEnvironmentFile=/etc/default/guard\n")
    if machine in site.nodes:
        for name in ("/opt/kingbus", "/usr/local/bin/kingbus"):
            machine.copy_from(site.operator, name)


def prepare(site: Site) -> None:
    """Run `setup prepare`, and take the steps that it prints, except for the source's restart."""
    command = Section(_PAGE, "Prepare").block("sh").strip()
    command += f" --proxy-bind {site.proxy.host}:3306"  # The drill's writers run outside that machine.
    if not site.shares_machines:
        command += f" --nodes {','.join(node.name for node in site.nodes)}"
    told = site.answer(command)
    expect(f"primary {site.source.address}", told)
    follow_steps(site, told)
    site.must_restart_source = "restart the primary" in told


def follow_steps(site: Site, told: str) -> None:
    """Do what the numbered steps of `prepare` or `update` say."""
    for step, below in re.findall(r"^ +\d+\. (.*)((?:\n +ssh .*)*)", told, re.MULTILINE):
        _follow(site, step, _list_commands(below))


def _list_commands(told: str) -> list[str]:
    return re.findall(r"^ +(ssh .*)", told, re.MULTILINE)


def _follow(site: Site, step: str, commands: list[str]) -> None:
    """Paste a step's commands, and run its statements."""
    if step.startswith("Wait until the status Ongoing_anonymous"):
        _wait_for_replicas(site)
        return
    servers = {server.address: server for server in site.servers}
    named = [servers[address] for address in re.findall(r"db\d:3306", step)]
    statements = re.search(r"[Rr]un (?:there|at .*?): (.*?;)(?= [A-Z][a-z]|$)", step)
    assert named, f"no server is named in: {step}"
    assert commands or "add the lines of" not in step, f"no command was printed for: {step}"
    assert statements or commands, f"the drill cannot follow: {step}"
    restarts = [each for each in commands if " systemctl restart " in each]
    for command in (each for each in commands if each not in restarts):
        _paste_lines(site, command)
    for server in named:
        if statements:
            server.execute(statements[1])
            site.effort.commands += 1
        if "restart that " in step:
            if commands:
                site.run("\n".join(restarts))
                server.wait_for_login()
            else:
                server.restart()
            site.effort.server_restarts += 1
        if "restart that replica" in step:
            _wait_for_replicas(site)


def _paste_lines(site: Site, command: str) -> None:
    site.answer(command)  # ssh may ask about a new machine's key
    site.effort.my_cnf_additions += " < " in command


def paste_remaining_lines(site: Site, told: str) -> None:
    """Paste the commands that `apply` has printed for the option files."""
    for command in _list_commands(told):
        if "after.cnf" in command:
            _paste_lines(site, command)
    wait_for(
        lambda: "instance-starts-writable" not in site.run("kingbus status --json", codes=(0, 1)),
        what="the guards to read the option files again",
        every=1,
    )


def _wait_for_replicas(site: Site) -> None:
    query = f"SELECT id FROM shop.ledger WHERE id = {site.writers.wait_for_commit().entry}"
    wait_for(
        lambda: all(replica.query(query) for replica in site.replicas),
        what="a new row at all replicas",
        seconds=90,  # by default, a replica reconnects only after a minute
        every=1,
    )


def restart_source_if_asked(site: Site) -> None:
    if site.must_restart_source:
        site.source.restart()
        _wait_for_replicas(site)


def install(site: Site) -> None:
    """Install the bundles one after the other, so that the first node starts without a majority."""
    for node in site.nodes:
        install_bundle(site, node)


def install_bundle(site: Site, node: Machine) -> None:
    """Run `setup install` for a node, whose user must not be able to read the guard's secrets."""
    index = site.nodes.index(node)
    command = Section(_PAGE, "Install").block("sh").splitlines()[index]
    site.run(fitted(command, {f"db{index + 1}": node.name}))
    for secret in ("password", "token"):
        told = node.run(f"runuser -u kingbus cat /etc/kingbus-guard/{secret}", codes=(1,))
        expect("Permission denied", told)


def apply(site: Site) -> None:
    """Run `setup apply`, add the lines that it names to `my.cnf`, and run the readiness check."""
    command = Section(_PAGE, "Apply").block("sh").strip()
    told = site.answer(command, codes=(0, 4))  # 4 while the option files are still to be added
    expect("Automatic failover: ready", site.run("kingbus status"))
    for server in site.servers:
        expect(f"site/{server.machine.name}.after.cnf", told)
    paste_remaining_lines(site, told)
    site.wait_until_protected()
    check_readiness(site)
    if not site.is_year:
        check_status_on(site, site.nodes[0])


def check_readiness(site: Site) -> None:
    """Run `doctor`, which must exit with 0. Only the last release may have something to add."""
    told = site.answer(Section(_PAGE, "Apply").quoted("kingbus doctor"))
    assert site.is_year or told.count("lacks nothing") == len(site.servers), told


def check_status_on(site: Site, node: Machine) -> None:
    """Ask for the status on a node's machine, where nobody has logged in."""
    command = Section(_PAGE, "Apply").quoted("sudo kingbus status")
    told = site.run(f"ssh {node.name} {command}")
    expect("Automatic failover: ready", told)
    assert "127.0.0.1" not in told, f"a replica of its own machine's node has no name:\n{told}"
    told = node.run("runuser -u nobody kingbus status", codes=(1,))
    expect("with sudo", told)
    assert "emergency" not in told, told


def start_haproxy(site: Site) -> None:
    """Start HAProxy with the file of `prepare`, and move the application to it."""
    section = Section(_PAGE, "Start HAProxy")
    if site.user != "root":
        site.run(f"sudo cp site/haproxy.cfg {section.quoted('/etc/haproxy')} && sudo systemctl enable --now haproxy")
    else:
        site.proxy.run(f"systemd-run --unit=proxy --same-dir {section.block('sh')}")
    # HAProxy refuses connections until its first checks have found the primary.
    login = f"mariadb --host={site.proxy.host} --user=dba --password={DBA_PASSWORD} --execute 'DO 0'"
    wait_for(
        lambda: site.proxy.run(login) is not None, what="a login through HAProxy", every=0.5, tolerate=(CommandError,)
    )
    site.nodes_of_proxy = list(site.nodes)
    site.writers.move_to(site.proxy.host)


STEPS = (start_databases, prepare, restart_source_if_asked, install, apply, start_haproxy)
QUIET_STEPS = (prepare, install, apply, start_haproxy)
"""The steps that the application must not notice."""
