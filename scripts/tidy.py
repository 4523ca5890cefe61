#!/usr/bin/env python3
"""Check what no linter can: imports go only downwards, form no circle, and the cores stay pure.

`LAYERS` is the main table. A module may import its own package and those of the lower layers, so the core imports no
feature. Inside a folder, modules and subfolders may import each other in any order that has no circle. Imports in
functions and for type checking count too. `RETIRED` lists the synonyms that may not replace the words of the glossary.
"""

import ast
import graphlib
import re
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

CORE = ("base", "raft mysql", "raft_protobuf", "transport", "cluster", "relay", "admin", "daemon", "cli")
FEATURES = ("archive", "recover", "failover", "setup")
LAYERS = (*CORE, *FEATURES, "__main__")
"""Lowest first. Packages of one layer do not see each other."""
PURE = (
    "raft",
    "base.membership",
    *(f"mysql.{name}" for name in ("protocol", "binlog", "statements")),
    *(f"mysql.servers.{name}" for name in ("dialect", "facts", "json_form", "privileges", "replica_status")),
    "mysql.servers.semi_sync",
    *(f"relay.{name}" for name in ("state", "filtering", "source.choice.ranking")),
    "admin.health",
    "archive.problems",
    *(f"recover.search.{name}" for name in ("history", "table_history", "phrases")),
    *(f"recover.mistakes.{name}" for name in ("programs", "schema_changes")),
    "failover.problems",
    *(f"failover.{name}" for name in ("fitness", "likeness", "guard.readiness", "guard.reasons", "guard.rule")),
)
"""These decide, and know no sockets, files or clocks."""
TAKES_A_GENERATOR = "raft.config"
"""The one pure module that imports `random`, for the type of a generator that it is given."""
IN_A_NODE = (
    *(f"archive.{name}" for name in ("errors", "problems", "store", "files", "stores")),
    "recover.plan",
    "recover.search",
    "failover.fitness",
    "failover.likeness",
    "failover.problems",
    *(f"{name}.node" for name in FEATURES),
)
"""What the features run in a node. It imports no procedure or command, as a node never holds an operator's login."""
APART = {
    "failover.adoption": ("failover.seed",),
    "failover.promotion": ("failover.guard",),
    "failover.rejoin": tuple(f"failover.{name}" for name in ["placement", "guard", "adoption", "seed"]),
    "failover.seed": ("failover.guard",),
}
"""The other procedures of their feature that may import each of these."""
IMPURE_MODULES = frozenset(
    {
        "trio",
        "socket",
        "ssl",
        "threading",
        "asyncio",
        "time",
        "datetime",
        "os",
        "pathlib",
        "subprocess",
        "select",
        "secrets",
        "random",
        "structlog",
        "rocksdict",
        "httpx",
        "pymysql",
    }
)
SOLE_IMPORTERS = {
    "boto3": ("kingbus/archive/stores/s3.py", "kingbus/mysql/servers/rds_signer.py"),
    "azure": ("kingbus/archive/stores/azure.py",),
    "isal": ("kingbus/base/crc.py", "kingbus/mysql/protocol/compression.py"),
    "rocksdict": ("kingbus/cluster/storage/database.py",),
    "pymysql": (
        "kingbus/mysql/servers/client.py",
        "kingbus/cli/server/probe.py",
        "kingbus/mysql/servers/connection.py",
        "kingbus/mysql/servers/wire/driver.py",
        "kingbus/mysql/servers/wire/driver_errors.py",
        "kingbus/mysql/servers/questions.py",
    ),
}
ALONE = ("raft", "base.errors", "base.texts")
"""Of use without the rest: nothing but the standard library and one another."""
STATEMENTS_MAX = 800
"""The limit for one module. Statements are counted so that no explanation is cut to meet it."""
EVALUATOR = "select*.py expression*.py evaluation.py conditions.py *functions.py"
EVALUATOR_STATEMENTS_MAX = 1440
"""See docs/decisions/0053-evaluator-and-row-decoder.md."""
RETIRED = {
    "fast path": r"steady (path|core|parser|batches|py\b)",
    "packed": r"compact(ed|ing|s)? (an? |the )?(raft )?(log )?segment|segments? (is |are )?compact|compact(ed)? packed",
    "call off": r"cancel[a-z]* (an? |the |this |that )?(unfinished )?promotion"
    r"|promotions? (is |was |(can|cannot) be )?cancel",
    "finding or problem": r"health (problem|finding)",
    "choice": r"source selection",
    "guard": r"failover (guard|process)",
    "visible end": r"readable(?<!unreadable) (binlog )?(end|position)\b|up to which replicas may read",
}
"""The word to use, and a pattern of its retired synonyms in lower case."""
WORD_GAP = r"""(?:["']\s+f["']|[\s_"'#*-]|(?<=\s)\(|\.(?=py\b))*"""
"""What a space in `RETIRED` matches, so that identifiers and phrases split over lines are found too."""
WORDED = "README.md conf/**/* docs/**/* kingbus/**/* scripts/**/* tests/**/*.py tests/**/*.toml"
NAMES_RETIRED_WORDS = frozenset({"scripts/tidy.py", "tests/unit/test_tidy.py"})


def layer_of(package: str) -> int:
    for number, members in enumerate(LAYERS):
        if package in members.split():
            return number
    raise KeyError(package)


def is_module(name: str) -> bool:
    path = ROOT.joinpath(*name.split("."))
    return path.is_dir() or path.with_suffix(".py").is_file()


def imports(tree: ast.AST) -> Iterator[tuple[int, str]]:
    """Line and dotted name of everything a module imports."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield node.lineno, alias.name
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            is_own = node.module.partition(".")[0] == "kingbus"
            names = (f"{node.module}.{alias.name}" for alias in node.names)
            found = {name if is_own and is_module(name) else node.module for name in names}
            yield from ((node.lineno, name) for name in sorted(found))


def is_in(module: str, *places: str) -> bool:
    return any(f"{module}.".startswith(f"{place}.") for place in places)


def is_kept_apart(module: str, imported: str) -> bool:
    """Whether an import breaks `APART`."""
    is_procedure = is_in(module, "failover") and not is_in(module, "failover.commands")
    return is_procedure and any(is_in(imported, each) and not is_in(module, each, *APART[each]) for each in APART)


def complaints(path: Path, imported: Iterable[tuple[int, str]]) -> Iterator[str]:
    relative = path.relative_to(ROOT)
    module = ".".join(relative.with_suffix("").parts[1:])
    package = module.partition(".")[0]
    if package in {"__init__", "version"}:
        return
    try:
        own_layer = layer_of(package)
    except KeyError:
        yield f"{relative}: {package} stands in no layer of scripts/tidy.py"
        return
    for line, name in imported:
        top, _, rest = name.partition(".")
        if is_in(module, *PURE) and top in IMPURE_MODULES and (module, top) != (TAKES_A_GENERATOR, "random"):
            yield f"{relative}:{line}: {module} is pure and may not import {name}"
        if is_in(module, *ALONE) and top not in sys.stdlib_module_names | {"kingbus"}:
            yield f"{relative}:{line}: {module} takes only the standard library, not {name}"
        sole = SOLE_IMPORTERS.get(top)
        if sole is not None and str(relative) not in sole:
            yield f"{relative}:{line}: only {' and '.join(sole)} may import {top}"
        other = rest.partition(".")[0]
        if top != "kingbus" or other in {"", "version"}:
            continue
        if is_in(module, *ALONE) and not is_in(rest, *ALONE):
            yield f"{relative}:{line}: {module} stands alone and may not import {name}"
        elif package not in FEATURES and other in FEATURES:
            yield f"{relative}:{line}: the core imports no feature, so not {name}; let the feature register"
        elif layer_of(other) > own_layer:
            yield f"{relative}:{line}: {package} may not import {name}, which is above it"
        elif layer_of(other) == own_layer and other != package:
            yield f"{relative}:{line}: {package} may not import its sibling {name}"
        elif is_in(module, *IN_A_NODE) and other in {"cli", *FEATURES} and not is_in(rest, *IN_A_NODE):
            yield f"{relative}:{line}: a node runs no procedure or command, and may not import {name}"
        elif is_kept_apart(module, rest):
            yield f"{relative}:{line}: `APART` in scripts/tidy.py does not allow {name}"


def circles(edges: Iterable[tuple[str, str]]) -> Iterator[str]:
    """A circle of imports among the modules and subfolders of each folder that has one."""
    folders: dict[str, dict[str, set[str]]] = defaultdict(lambda: defaultdict(set))
    for importer, imported in edges:
        ours, theirs = importer.split("."), imported.split(".")
        for depth, (one, other) in enumerate(zip(ours, theirs, strict=False)):
            if one != other:
                folders["/".join(ours[:depth])][other].add(one)
                break
    for folder, graph in sorted(folders.items()):
        try:
            graphlib.TopologicalSorter(graph).prepare()
        except graphlib.CycleError as error:
            yield f"{folder}: a circle of imports: {' -> '.join(error.args[1])}"


def is_condition(node: ast.expr) -> bool:
    """Whether an expression is a boolean, as far as its form or its name shows."""
    pattern = r"not |bool\(|([\w.]+\.)?_?(is|has|was|can|may)_"
    return isinstance(node, ast.Compare) or bool(re.match(pattern, ast.unparse(node)))


def is_text_or_list(node: ast.expr) -> bool:
    if isinstance(node, ast.Constant):
        return isinstance(node.value, str | bytes)
    return isinstance(node, ast.JoinedStr | ast.List | ast.ListComp | ast.Tuple)


def boolean_products(tree: ast.AST) -> Iterator[int]:
    """The lines that multiply a literal text or list by a condition."""
    for node in ast.walk(tree):
        if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Mult):
            sides = node.left, node.right
            if any(map(is_text_or_list, sides)) and any(map(is_condition, sides)):
                yield node.lineno


def silent_path_checks(tree: ast.AST) -> Iterator[int]:
    """The lines that call a method of `Path` which answers False after any error."""
    for node in ast.walk(tree):
        match node:
            case ast.Call(func=ast.Attribute(attr="exists" | "is_dir" | "is_file"), args=[]):
                yield node.lineno


def count_statements(tree: ast.AST) -> int:
    """Count the statements of a module, without its docstrings."""
    return sum(
        isinstance(node, ast.stmt) and not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant))
        for node in ast.walk(tree)
    )


def overgrown(statements: dict[Path, int]) -> Iterator[str]:
    """Name the modules that are too large, and the SELECT evaluator if it has grown."""
    for path, count in statements.items():
        if count > STATEMENTS_MAX:
            yield f"{path.relative_to(ROOT)}: more than {STATEMENTS_MAX} statements"
    paths = {path for each in EVALUATOR.split() for path in (ROOT / "kingbus/relay/sql").glob(each)}
    count = sum(statements[path] for path in paths)
    if not 0 < count <= EVALUATOR_STATEMENTS_MAX:
        yield f"the SELECT evaluator has {count} statements, more than {EVALUATOR_STATEMENTS_MAX}"


def retired_words(text: str) -> Iterator[tuple[int, str]]:
    """Yield the line of each retired word in `text`, and the word to use instead."""
    lowered = text.lower()
    for word, synonyms in RETIRED.items():
        for match in re.finditer(synonyms.replace(" ", WORD_GAP), lowered):
            yield lowered.count("\n", 0, match.start()) + 1, word


def misworded(root: Path) -> Iterator[str]:
    """Name the files that have a retired word in their name or their text."""
    for path in sorted(path for pattern in WORDED.split() for path in root.glob(pattern)):
        name = str(path.relative_to(root))
        if path.is_file() and "__pycache__" not in path.parts and name not in NAMES_RETIRED_WORDS:
            for _, word in retired_words(path.name):
                yield f"{name}: a retired word in the file name; use {word}"
            for line, word in retired_words(path.read_text(encoding="utf-8", errors="replace")):
                yield f"{name}:{line}: a retired word; use {word}"


def check() -> list[str]:
    """Every breach in the tree, as lines of text."""
    found: list[str] = []
    edges: list[tuple[str, str]] = []
    statements: dict[Path, int] = {}
    for path in sorted((ROOT / "kingbus").rglob("*.py")):
        if not path.name.endswith("_pb2.py"):
            tree = ast.parse(path.read_text(encoding="utf-8"))
            imported, statements[path] = list(imports(tree)), count_statements(tree)
            found += complaints(path, imported)
            found += [
                f"{path.relative_to(ROOT)}:{line}: write `if` instead of multiplying by a boolean"
                for line in boolean_products(tree)
            ]
            found += [
                f"{path.relative_to(ROOT)}:{line}: use kingbus.base.files, which does not take an error for absence"
                for line in silent_path_checks(tree)
            ]
            module = ".".join(path.relative_to(ROOT).with_suffix("").parts)
            edges += [(module, name) for _, name in imported if name.startswith("kingbus.")]
    return [*found, *circles(edges), *overgrown(statements), *misworded(ROOT)]


if __name__ == "__main__":
    found = check()
    print("\n".join(found))
    sys.exit(1 if found else 0)
