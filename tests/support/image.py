"""The container image as the Dockerfile's own steps make it, and a container of it, without Docker.

Each stage begins with this machine's root directory in place of the Python image.
"""

import re
import shlex
import shutil
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support.installations import REPOSITORY
from tests.support.roots import PATH, SETPRIV, Inside, Root, Roots

_REQUIRED_VARIABLE = re.compile(r"\$\{\w+:\?[^}]*\}")
"""A variable that has to be set."""
_CHOSEN = "c0" * 16
"""A value that is valid as a host name, a password and a token, and doubled as a cluster key."""


@dataclass(slots=True)
class Stage:
    """What one FROM begins."""

    root: Root
    directory: str = "/"
    environment: dict[str, str] = field(default_factory=lambda: {"PATH": PATH})
    settings: dict[str, str] = field(default_factory=dict)
    """Of the other instructions, by their word."""

    def path(self, inside: str) -> Path:
        return self.root.path(str(Path(self.directory, inside)).lstrip("/"))


def instructions(dockerfile: str) -> Iterator[tuple[str, str]]:
    """Each word and what follows it."""
    text = re.sub(r"^#.*\n", "", dockerfile, flags=re.MULTILINE).replace("\\\n", " ")
    for line in filter(str.strip, text.splitlines()):
        word, _, rest = line.partition(" ")
        yield word, rest.strip()


def built(roots: Roots) -> Stage:
    """The last stage, with what all steps have done."""
    stages: dict[str, Stage] = {}
    stage: Stage | None = None
    for word, rest in instructions((REPOSITORY / "Dockerfile").read_text()):
        if word == "FROM":
            name = rest.partition(" AS ")[2] or "last"
            stage = stages[name] = Stage(roots.make(name))
            continue
        assert stage is not None, word
        if word == "RUN":
            stage.root.run(rest, directory=stage.directory, environment=stage.environment)
        elif word == "COPY":
            _copy(stage, stages, shlex.split(rest))
        elif word == "ENV":
            for each in shlex.split(rest):
                key, _, value = each.partition("=")
                stage.environment[key] = value.replace("$PATH", stage.environment["PATH"])
        elif word == "WORKDIR":
            stage.directory = rest
            stage.path("").mkdir(parents=True, exist_ok=True)
        else:
            stage.settings[word] = rest
    assert stage is not None
    return stage


def _copy(stage: Stage, stages: dict[str, Stage], words: list[str]) -> None:
    *files, target = words
    path = stages[files.pop(0).partition("=")[2]].path if files[0].startswith("--from=") else REPOSITORY.joinpath
    for file in files:
        if path(file).is_dir():
            shutil.copytree(path(file), stage.path(target), symlinks=True, dirs_exist_ok=True)
        else:
            shutil.copy(path(file), stage.path(target))


class Container:
    """A service of conf/compose.yaml, with the limits that it has there. It can write to its volume and to
    /tmp alone.
    """

    def __init__(self, image: Stage, service: Mapping[str, Any], log: Path, *, network: int, hosts: Path) -> None:
        assert service["read_only"]
        assert (service["cap_drop"], service["security_opt"]) == (["ALL"], ["no-new-privileges:true"])
        user, _, group = image.settings["USER"].partition(":")
        chosen = {name: _REQUIRED_VARIABLE.sub(_CHOSEN, text) for name, text in service["environment"].items()}
        chosen["KINGBUS_CLUSTER_KEY"] *= 2
        self._limits = [
            *(*SETPRIV, f"--reuid={user}", f"--regid={group}", "--clear-groups"),
            *("--inh-caps=-all", "--bounding-set=-all", "--no-new-privs"),
            *("env", "--ignore-environment"),
            *(f"{name}={value}" for name, value in (image.environment | chosen).items()),
        ]
        command = [word.replace("$$", "$") for word in service["entrypoint"] + service["command"]]
        config, volume = (each.split(":") for each in service["volumes"])
        root, kept = image.root.place, image.root.place.parent / volume[0]
        before = f"""
            install --directory --owner={user} --group={group} {kept}
            mount --bind {kept} {root}{volume[1]}
            touch {root}{config[1]}
            mount --bind "{REPOSITORY / "conf" / config[0]}" {root}{config[1]}
            mount --bind {hosts} {root}/etc/hosts
            mount -t tmpfs tmpfs {root}/tmp
            mount -o remount,bind,ro {root}
        """
        self.node: Inside = image.root.start([*self._limits, *command], log=log, network=network, before=before)

    def execute(self, *words: str) -> tuple[int, str]:
        """The exit status of a command and all that it prints, as by `docker exec`."""
        done = self.node.run(*self._limits, *words)
        return done.returncode, done.stdout + done.stderr
