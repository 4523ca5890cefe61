"""The program's version: the release, and after a `+` what it was built from.

Two different programs must never have the same version. pip would keep the installed one and exit 0, and an operator
could not see which members are upgraded.

| built from | version |
|---|---|
| a git repository, even a shallow one without tags | `0.9.0+g1a2b3c4d5`, with its commit |
| a source distribution | the one that it was made with |
| other files, as in the image; or uncommitted changes | `0.9.0+src1a2b3c4d`, with their digest |

A tree that runs in place, as with `pip install --editable`, changes without a build. So it shows the digest of its
present files. `setup.py` runs this file, which may therefore import only the standard library.
"""

import hashlib
import re
from functools import cache
from pathlib import Path
from typing import Final

RELEASE: Final = "0.9.0"
OLDEST_PEER_RELEASE: Final = "0.9.0"
"""The oldest release whose members can run beside this one."""
FULL_STOP_UPGRADE_ADVICE: Final = "stop all nodes, upgrade them, and start them"
_PACKAGE_DIRECTORY: Final = Path(__file__).parent
_DIGESTED_FILE_SUFFIXES: Final = frozenset({".py", ".html", ".css", ".js"})


def is_release_before(version: str, release: str) -> bool:
    """Tell whether `version` is of an earlier release than `release`. A text that is no version is not."""
    found, oldest = (re.match(r"(\d{1,9})\.(\d{1,9})\.", each) for each in (version, release))
    return bool(found and oldest and [*map(int, found.groups())] < [*map(int, oldest.groups())])


def version_from_file_digest(package: Path = _PACKAGE_DIRECTORY) -> str:
    """Return a version string such as `0.9.0+src1a2b3c4d`, whose suffix is a hash of the package's source files. It
    identifies a build that has no git commit of its own.
    """
    digest = hashlib.sha256()
    for file in sorted(each for each in package.rglob("[!.]*") if each.suffix in _DIGESTED_FILE_SUFFIXES):
        content = file.read_bytes()
        digest.update(f"{file.relative_to(package)}\0{len(content)}\0".encode() + content)
    return f"{RELEASE}+src{digest.hexdigest()[:8]}"


@cache
def program_version(package: Path = _PACKAGE_DIRECTORY) -> str:
    """Return the kingbus version that pip has recorded next to the installed package or, if there is no such record, a
    version with a digest of the package's files.

    importlib.metadata is not used, because it would also find the record of another copy, or a stale record of an
    editable installation.
    """
    match list(package.parent.glob("kingbus-*.dist-info")):
        case [record]:
            return record.stem.removeprefix("kingbus-")
        case _:
            return version_from_file_digest(package)
