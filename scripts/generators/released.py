"""Record the public names of this commit in tests/data/released, in place of the last release's."""

import argparse
import subprocess
from collections.abc import Sequence

from scripts.runner import environment
from tests.support.public_names import RELEASED, command_fields, public_names


def git(*words: str) -> str:
    return subprocess.check_output(["git", *words], cwd=environment.ROOT, text=True).strip()


def clean_commit(parser: argparse.ArgumentParser) -> str:
    """The commit after which a release's files are named. Exits if the program differs from it."""
    if git("status", "--porcelain", "kingbus"):
        parser.error("commit the changes in kingbus/ first: the files are named after their commit")
    return git("rev-parse", "HEAD")


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.parse_args(words)
    commit = clean_commit(parser)[:8]
    for earlier in list(RELEASED.iterdir()):
        earlier.unlink()
    for suffix, names in (("txt", public_names()), ("fields", set(command_fields()))):
        path = RELEASED / f"{commit}.{suffix}"
        path.write_text("".join(f"{name}\n" for name in sorted(names)), encoding="utf-8")
        print(path.relative_to(environment.ROOT))
    return 0
