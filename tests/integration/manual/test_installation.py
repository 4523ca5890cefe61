"""Each way to install kingbus works: a wheel, a git URL, the image and the service.

The last two are made by the steps of the Dockerfile and of the manual, each in a root directory of its own.
What only Docker and systemd can do is not done here: their own programs check the files for them.
"""

import json
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from kingbus.version import RELEASE
from tests.support import skips
from tests.support.image import Container, built
from tests.support.installations import REPOSITORY, Installation
from tests.support.manual import block, text_of, typed_parts
from tests.support.networks import own_network
from tests.support.roots import SETPRIV, own_roots
from tests.support.scenes.named_site import check_five_commands, require_namespaces
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.thorough
with_and_without_extras = pytest.mark.parametrize("extras", ["", "[azure,gcs]"], ids=["plain", "extras"])

CONFIG = """
name: n1
peer-url: http://127.0.0.1:9590
data-dir: /var/lib/kingbus
reserve-data-size: 1GB
segment-size: 64MB
cluster-key-file: /etc/kingbus/cluster.key
auth: {token-file: /etc/kingbus/admin.token}
"""


def output(*command: str | Path, directory: Path) -> str:
    return subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def install(url: str, extras: str, directory: Path) -> Path:
    """Install kingbus and only its dependencies into a new virtual environment, and return that."""
    package = f"kingbus{extras} @ {url}"
    venv = directory / "venv"
    output(sys.executable, "-m", "venv", venv, directory=directory)
    constraints = REPOSITORY / "conf/constraints.txt"
    output(venv / "bin/python", "-I", "-m", "pip", "install", "-c", constraints, package, directory=directory)
    place = output(venv / "bin/python", "-I", "-c", "import kingbus; print(kingbus.__file__)", directory=directory)
    assert Path(place).is_relative_to(venv)
    for store in ("azure", "gcs"):
        command = venv / "bin/python", "-I", "-c", f"import kingbus.archive.{store}"
        imported = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
        assert (imported.returncode == 0) == (store in extras), imported.stderr
    return venv


@pytest.mark.mysql
@with_and_without_extras
def test_the_wheel_installs_outside_the_checkout_and_runs_the_five_commands(
    world: World, modern: Installation, extras: str
) -> None:
    require_namespaces()
    output(sys.executable, "-m", "pip", "wheel", "--no-deps", REPOSITORY, directory=world.directory)
    (wheel,) = world.directory.glob(f"kingbus-{RELEASE}+*.whl")
    check_five_commands(world, modern, venv=install(wheel.as_uri(), extras, world.directory))


@pytest.mark.mysql
@with_and_without_extras
def test_a_git_url_installs_outside_the_checkout_and_runs_the_five_commands(
    world: World, mariadb: Installation, extras: str
) -> None:
    """pip installs the last commit, without uncommitted changes."""
    require_namespaces()
    skips.require_commit("HEAD")
    commit = output("git", "rev-parse", "HEAD", directory=REPOSITORY)
    url = REPOSITORY.as_uri().replace("file://", "git+file://localhost")  # pip 23 needs a host after `kingbus @`
    venv = install(url, extras, world.directory)
    assert f"{RELEASE}+g{commit[:7]}" in output(venv / "bin/kingbus", "--version", directory=world.directory)
    check_five_commands(world, mariadb, venv=venv)


def test_the_containers_of_the_compose_file_form_a_healthy_cluster(tmp_path: Path) -> None:
    """Three nodes form a cluster. Each runs as the image's user on a root directory that nobody can write to, is
    healthy by the image's own check, takes commands, and ends by the signal that Docker sends.
    """
    services = yaml.safe_load((REPOSITORY / "conf/compose.yaml").read_text())["services"]
    with own_roots(tmp_path / "roots") as roots, own_network(tmp_path, list(services)) as (hosts, networks):
        image = built(roots)
        containers = [
            Container(image, service, tmp_path / f"{name}.log", network=network, hosts=hosts)
            for (name, service), network in zip(services.items(), networks, strict=True)
        ]
        (check,) = re.findall(r"CMD (\[.*\])", image.settings["HEALTHCHECK"])
        for each in containers:
            each.node.wait_ready()
            assert each.execute(*json.loads(check)) == (0, "")
        first = containers[0]

        def is_whole() -> bool:
            return first.execute("kingbus", "status")[1].startswith("OK 3 of 3 members up")

        wait_for(is_whole, what="a cluster", explain=lambda: first.execute("kingbus", "status"))
        page = typed_parts(text_of("compose"))[0][1]
        typed = re.findall(r"docker compose exec node1 (.*)", page)
        # There is no source here that could be pulled from.
        assert [first.execute(*words.split())[0] for words in typed] == [0, 1, 0]

        status = Path(f"/proc/{first.node.pid}/status").read_text()
        user = image.settings["USER"].partition(":")[0]
        assert re.search(rf"^Uid:\t{user}\t{user}\t", status, re.MULTILINE)
        assert re.search(r"^CapBnd:\t0+$", status, re.MULTILINE)
        assert "Read-only file system" in first.execute("touch", "/opt/kingbus/file")[1]
        assert first.node.stop(signal.Signals[image.settings["STOPSIGNAL"]]) == 0


def test_the_systemd_service_installed_as_in_the_manual_runs_as_its_own_user(tmp_path: Path) -> None:
    """Its command runs as its user, who can write to the data directory and no other; systemd knows that it is to
    start.
    """
    with own_roots(tmp_path / "roots") as roots:
        machine = roots.make("machine")
        machine.path("src").mkdir()
        for name in ("pyproject.toml", "setup.py", "README.md", "LICENSE"):
            shutil.copy(REPOSITORY / name, machine.path("src"))
        for name in ("kingbus", "conf"):
            shutil.copytree(REPOSITORY / name, machine.path(f"src/{name}"))
        ((_, program),) = typed_parts(text_of("program"))
        machine.run(program, directory="/src")
        page = text_of("install")
        machine.run(block(page, "With systemd", "sh"), directory="/src")
        machine.path("etc/kingbus/kingbus.yaml").write_text(CONFIG)
        machine.run(block(text_of("quickstart"), "Three nodes", "sh").partition("kingbus run")[0])
        *before, _, _ = block(page, "With systemd", "sh", 1).splitlines()
        machine.run("\n".join(before))
        machine.run("systemctl enable kingbus")  # nothing can be started here

        unit = machine.path("etc/systemd/system/kingbus.service").read_text()
        settings = dict(re.findall(r"^(\w+)=(.*)$", unit, re.MULTILINE))
        user = [f"--reuid={settings['User']}", f"--regid={settings['Group']}", "--init-groups"]
        command = [*SETPRIV, *user, *settings["ExecStart"].split()]
        node = machine.start(command, log=tmp_path / "node.log")
        node.wait_ready()
        asked = node.run("kingbus", "status", "--token-file", "/etc/kingbus/admin.token")
        assert asked.stdout.startswith("OK 1 of 1 members up"), asked
        assert node.stop(signal.SIGTERM) == 0
        (verify,) = re.findall(r"`(runuser -u kingbus -- kingbus storage verify [^`]+)`", page)
        assert "the database matches the log" in machine.run(verify)

        removal = block(text_of("uninstall"), "4. Nodes and data", "sh")
        machine.run(removal.replace(" --now", "").replace("systemctl daemon-reload", ""))
        places = "/etc /opt /var/lib /usr/local/bin -maxdepth 4"
        assert machine.run(f"find {places} -name 'kingbus*'; grep kingbus /etc/passwd || :") == ""
