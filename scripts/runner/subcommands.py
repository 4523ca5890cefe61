"""Run `scripts/COMMAND NAME`, where each NAME is a module in the command's folder.

The module's docstring is its `--help`, and the first line of that is its line in the list of names.
Its `main(parser, words)` adds its options to the parser, and returns the exit status.
"""

import argparse
import ast
import importlib
from collections.abc import Callable
from pathlib import Path

from scripts.runner import environment


def modules(folder: str) -> dict[str, Path]:
    """Find the folder's modules, by their names on the command line."""
    paths = sorted((environment.ROOT / "scripts" / folder).glob("[a-z]*.py"))
    return {path.stem.replace("_", "-"): path for path in paths}


def listing(folder: str) -> str:
    """List the names with a line for each. Nothing is imported, so this needs no environment."""
    lines = ["names (each has its own --help):"]
    for name, path in modules(folder).items():
        text = ast.get_docstring(ast.parse(path.read_text(encoding="utf-8"))) or ""
        lines.append(f"  {name:16} {text.splitlines()[0]}")
    return "\n".join(lines)


def run(
    command: str,
    folder: str,
    description: str,
    words: list[str],
    *,
    add_options: Callable[[argparse.ArgumentParser], None] = lambda _: None,
) -> int:
    """Run the module that the first word names, in the virtual environment.

    `add_options` gives the module's parser the options that all modules of the folder share.
    """
    chooser = _parser(f"scripts/{command}", description)
    chooser.usage, chooser.epilog = "%(prog)s NAME [OPTION ...]", listing(folder)
    chooser.add_argument("name", metavar="NAME", choices=modules(folder), help="see below")
    name = chooser.parse_args(words[:1]).name
    environment.enter()
    module = importlib.import_module(f"scripts.{folder}.{modules(folder)[name].stem}")
    parser = _parser(f"scripts/{command} {name}", module.__doc__)
    add_options(parser)
    status: int = module.main(parser, words[1:])
    return status


def _parser(program: str, description: "str | None") -> argparse.ArgumentParser:
    return argparse.ArgumentParser(
        prog=program, description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
