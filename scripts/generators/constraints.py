"""Write conf/constraints.txt: the newest versions that pyproject.toml allows.

scripts/gen constraints
"""

import argparse
import json
import re
import subprocess
import sys
import tomllib
from collections.abc import Sequence

from scripts.runner import environment


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.parse_args(words)
    project = tomllib.loads((environment.ROOT / "pyproject.toml").read_text())
    wanted = [*project["build-system"]["requires"], *project["project"]["dependencies"]]
    wanted += [
        each for name, extra in project["project"]["optional-dependencies"].items() if name != "dev" for each in extra
    ]
    options = ["--dry-run", "--ignore-installed", "--only-binary=:all:", "--quiet", "--report=-"]
    resolved = subprocess.run(
        [sys.executable, "-m", "pip", "install", "--disable-pip-version-check", *options, *wanted],
        stdout=subprocess.PIPE,
        check=True,
    )
    # Only names and versions: the report's URLs are those of this machine's registry.
    pins = {
        re.sub(r"[-_.]+", "-", each["metadata"]["name"]).lower(): each["metadata"]["version"]
        for each in json.loads(resolved.stdout)["install"]
    }
    (environment.ROOT / "conf/constraints.txt").write_text(
        "# The versions that kingbus is tested and installed with. Written by scripts/gen constraints.\n"
        + "".join(f"{name}=={pins[name]}\n" for name in sorted(pins))
    )
    return 0
