"""Generate the modules of kingbus/base/pb from its .proto files; --check only compares them."""

import argparse
import filecmp
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from scripts.runner import environment

ROOT = environment.ROOT
PB = ROOT / "kingbus" / "base" / "pb"


def generate(target: Path) -> None:
    """Run the pinned generator for every .proto file into `target`."""
    protos = [str(path.relative_to(ROOT)) for path in sorted(PB.glob("*.proto"))]
    subprocess.run(
        [
            sys.executable,
            "-m",
            "grpc_tools.protoc",
            "-I.",
            f"--python_out={target}",
            f"--mypy_out=quiet:{target}",
            f"--plugin=protoc-gen-mypy={plugin()}",
            *protos,
        ],
        cwd=ROOT,
        check=True,
    )


def plugin() -> str:
    return str(Path(sys.executable).parent / "protoc-gen-mypy")


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument("--check", action="store_true", help="fail when the modules are not current")
    arguments = parser.parse_args(words)
    if not arguments.check:
        generate(ROOT)
        return 0
    with tempfile.TemporaryDirectory() as scratch:
        generate(Path(scratch))
        fresh = sorted((Path(scratch) / "kingbus" / "base" / "pb").iterdir())
        stale = [p.name for p in fresh if not (PB / p.name).exists() or not filecmp.cmp(p, PB / p.name, shallow=False)]
    for name in stale:
        print(f"kingbus/base/pb/{name} differs from its .proto file: run scripts/gen proto")
    return 1 if stale else 0
