"""Build the Dockerfile with buildah, on a stand-in for its base image.

buildah keeps everything in the drill's directory, and pulls nothing from a registry.
"""

import ast
import json
import re
import sys
from dataclasses import dataclass
from pathlib import Path

from scripts.fetching.steps import run
from tests.drills.site.debian import base_root, run_apart
from tests.support.installations import REPOSITORY

_BASE_PATH = "/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"
_PIP_FILE_SETTINGS = ("cert", "client-cert", "find-links")


@dataclass(frozen=True, slots=True, kw_only=True)
class Image:
    """The root directory of a built image, and the settings that a container engine would use."""

    root: Path
    user: int
    group: int
    environment: list[str]
    entry_point: list[str]
    command: list[str]
    health_check: list[str]
    volumes: list[str]
    stop_signal: str


def build_image(directory: Path) -> Image:
    """Build the repository's Dockerfile in `directory`. Raises FetchError if a step fails."""

    def buildah(*words: str) -> str:
        storage = [f"--root={directory}/storage", f"--runroot={directory}/run"]
        command = ["env", "BUILDAH_ISOLATION=chroot", "buildah", *storage, "--storage-driver=vfs"]
        return run_apart([*command, *words], what=f"buildah {words[0]}").strip()

    (base,) = set(re.findall(r"^FROM (\S+)", (REPOSITORY / "Dockerfile").read_text(), re.MULTILINE))
    buildah("from", "--name=base", "scratch")
    buildah("add", "base", str(base_root()), "/")
    buildah("config", f"--env=PATH={_BASE_PATH}", "base")
    buildah("commit", "--rm", "--format=docker", "base", base)

    # Only Docker's format has a health check.
    options = ["--format=docker", "--network=host", "--pull-never", "--tag=kingbus"]
    buildah("build", *options, *_mount_pip_configuration(directory), str(REPOSITORY))
    buildah("from", "--name=built", "--pull-never", "kingbus")
    settings = json.loads(buildah("inspect", "--type=image", "kingbus"))["Docker"]["config"]
    user, group = settings["User"].split(":")
    form, *health_check = settings["Healthcheck"]["Test"]
    assert form == "CMD", form
    return Image(
        root=Path(buildah("mount", "built")),
        user=int(user),
        group=int(group),
        environment=settings["Env"],
        entry_point=settings["Entrypoint"],
        command=settings["Cmd"],
        health_check=health_check,
        volumes=list(settings["Volumes"]),
        stop_signal=settings["StopSignal"],
    )


def _mount_pip_configuration(directory: Path) -> list[str]:
    """Return buildah's options that lend this machine's pip settings to the steps of the build.

    The settings and the files that they name are mounted, so they do not become part of the image.
    """
    listed = run([sys.executable, "-m", "pip", "config", "list"], what="reading pip's settings")
    settings = {
        name: str(ast.literal_eval(value))
        for section in ("global", "install", ":env:")  # A later section overrides an earlier one.
        for name, value in re.findall(rf"^{section}\.([\w-]+)=(.*)", listed, re.MULTILINE)
    }
    mounts = {}
    for name in settings.keys() & _PIP_FILE_SETTINGS:
        places = settings[name].split()
        for number, place in enumerate(places):
            if Path(place).exists():
                places[number] = f"/run/pip-{name}-{number}"
                mounts[places[number]] = Path(place).resolve()
        settings[name] = " ".join(places)
    file = mounts["/etc/pip.conf"] = directory / "pip.conf"
    file.touch(mode=0o600)
    file.write_text("[global]\n" + "".join(f"{key} = {text}\n" for key, text in settings.items()))
    return [f"--volume={outside}:{inside}:ro" for inside, outside in mounts.items()]
