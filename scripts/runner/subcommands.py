"""Run `scripts/COMMAND NAME`, where each NAME is a module, or for a drill a folder with a `command.py`.

The module's docstring is its `--help`, and the first line of that is its line in the list of names.
Its `main(parser, words)` adds its options to the parser, and returns the exit status.
"""

import argparse
import ast
import importlib
from collections.abc import Callable
from pathlib import Path

from scripts.runner import environment

PATTERNS = {
    "bench": "scripts/benchmark/named/[a-z]*.py",
    "demo": "scripts/demos/[a-z]*.py",
    "drill": "tests/drills/*/command.py",
    "gen": "scripts/generators/[a-z]*.py",
}
_NAMES_OF_FOLDERS = {"filtering": "filter", "mutations": "mutate"}


def modules(command: str) -> dict[str, Path]:
    """Find the command's modules, by their names on the command line."""
    return dict(sorted((_name(path), path) for path in environment.ROOT.glob(PATTERNS[command])))


def import_name(path: Path) -> str:
    """Return the dotted name of a module in this tree."""
    return ".".join(path.relative_to(environment.ROOT).with_suffix("").parts)


def listing(command: str) -> str:
    """List the names with a line for each. Nothing is imported, so this needs no environment."""
    lines = ["names (each has its own --help):"]
    for name, path in modules(command).items():
        text = ast.get_docstring(ast.parse(path.read_text(encoding="utf-8"))) or ""
        lines.append(f"  {name:16} {text.splitlines()[0]}")
    return "\n".join(lines)


def run(
    command: str,
    description: str,
    words: list[str],
    *,
    add_options: Callable[[argparse.ArgumentParser], None] = lambda _: None,
) -> int:
    """Run the module that the first word names, in the virtual environment.

    `add_options` gives the module's parser the options that all modules of the command share.
    """
    environment.leave_old_python()  # The list of names is parsed from the modules.
    chooser = _parser(f"scripts/{command}", description)
    chooser.usage, chooser.epilog = "%(prog)s NAME [OPTION ...]", listing(command)
    chooser.add_argument("name", metavar="NAME", choices=modules(command), help="see below")
    name = chooser.parse_args(words[:1]).name
    environment.enter()
    from kingbus.base.net.tls_failures import isolate_tls_failures  # only now is Python the right one

    isolate_tls_failures()
    module = importlib.import_module(import_name(modules(command)[name]))
    parser = _parser(f"scripts/{command} {name}", module.__doc__)
    add_options(parser)
    status: int = module.main(parser, words[1:])
    return status


def _name(path: Path) -> str:
    folder = path.parent.name
    name = _NAMES_OF_FOLDERS.get(folder, folder) if path.stem == "command" else path.stem
    return name.replace("_", "-")


def _parser(program: str, description: "str | None") -> argparse.ArgumentParser:
    return argparse.ArgumentParser(
        prog=program, description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
