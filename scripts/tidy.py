#!/usr/bin/env python3
"""Check what no linter can: imports go only downwards, form no circle, and the cores stay pure.

`LAYERS` is the main table. A module may import its own package and anything in a lower layer; packages of the same
layer do not see each other. Inside a folder, modules and subfolders may import each other in any order that has no
circle. Imports in functions and for type checking count too. `RETIRED` lists the synonyms that may not replace the
words of the glossary.
"""

import ast
import graphlib
import re
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

BASE = (
    "api_types background backoff beat broadcast crc delay durable_files errors existence gtid_texts inputs log"
    " metrics pb problems syscalls tasks texts threads version zstd"
)
"""What every layer uses. These may import each other."""
LAYERS = (  # lowest first
    BASE,
    "raft mysql membership",
    "binlog",
    "net security statements",
    "rows",
    "state storage filtering",
    "config health",
    "transport",
    "node",
    "relay",
    "accounts retention",
    "sql",
    "servers",
    "source replicas",
    "archive",
    "search",
    "recovery",
    "admin",
    "procedures",
    "daemon",
    "offline",
    "cli",
    "__main__",
)
PURE = frozenset({"raft", "mysql", "binlog", "membership", "state", "statements", "filtering", "health"})
TAKES_A_GENERATOR = "kingbus/raft/config.py"
"""The one pure module that imports `random`, for the type of a generator that it is given."""
_VALUES = "servers.dialect servers.facts servers.json_form servers.privileges servers.replica_status servers.semi_sync"
_STEPS = "admin.api procedures servers source.choice.codes source.choice.fitness"
ROOMS = {
    "servers.facts": _VALUES,
    "servers.read_facts": "servers",
    "source.choice.fitness": f"{_VALUES} source.choice.codes source.choice.decision",
    "source.choice.reasons": "source.choice.fitness",
    **{f"procedures.{name}": _STEPS for name in ("adoption", "placement", "promotion", "rejoin", "seed", "shared")},
    "procedures.channel": "procedures.channel servers",
    "procedures.guard": f"{_STEPS} source.choice.likeness source.choice.reasons",
    "cli.instance": "admin.api cli procedures",
}
"""What these may import from the layer of `servers` and those above it."""
PURE_ROOMS = (*_VALUES.split(), "source.choice.fitness", "source.choice.reasons", "procedures.guard.rule")
APART = {
    "procedures.adoption": ("procedures.placement", "procedures.seeded_replica", "procedures.setup"),
    "procedures.promotion": ("procedures.guard",),
    "procedures.rejoin": (
        "procedures.placement",
        "procedures.guard",
        "procedures.adoption",
        "procedures.readiness",
        "procedures.seeded_replica",
        "procedures.setup",
    ),
    "procedures.seed": ("procedures.guard", "procedures.seeded_replica", "procedures.setup"),
}
"""The other procedures that may import each of these."""
NODE_PACKAGES = frozenset({"daemon", "offline"})
"""These may not import `procedures`, because a node never holds an operator's login."""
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
    "boto3": ("kingbus/archive/s3_connection.py", "kingbus/servers/rds_signer.py"),
    "azure": ("kingbus/archive/azure.py", "kingbus/archive/azure_connection.py"),
    "isal": ("kingbus/crc.py", "kingbus/mysql/compression.py"),
    "rocksdict": ("kingbus/storage/database.py",),
    "pymysql": (
        "kingbus/servers/client.py",
        "kingbus/cli/server/probe.py",
        "kingbus/servers/connection.py",
        "kingbus/servers/wire/driver.py",
        "kingbus/servers/wire/driver_errors.py",
        "kingbus/servers/questions.py",
    ),
}
ALONE = frozenset({"raft", "errors", "texts"})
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


def leaves_room(module: str, imported: str) -> bool:
    """Whether an import breaks `ROOMS`, `PURE_ROOMS` or `APART`."""
    top, _, name = imported.partition(".")
    if top != "kingbus":
        return top in IMPURE_MODULES and module in PURE_ROOMS
    if not is_in(name, *" ".join(LAYERS[layer_of("servers") :]).split()):
        return False
    others = [each for each, users in APART.items() if not is_in(module, each, *users)]
    if is_in(module, "procedures") and is_in(name, *others):
        return True
    return any(is_in(module, room) and not is_in(name, *may.split()) for room, may in ROOMS.items())


def complaints(path: Path, imported: Iterable[tuple[int, str]]) -> Iterator[str]:
    relative = path.relative_to(ROOT)
    package = relative.parts[1].removesuffix(".py")
    if package == "__init__":
        return
    try:
        own_layer = layer_of(package)
    except KeyError:
        yield f"{relative}: {package} stands in no layer of scripts/tidy.py"
        return
    for line, name in imported:
        top, _, rest = name.partition(".")
        if leaves_room(".".join(relative.with_suffix("").parts[1:]), name):
            yield f"{relative}:{line}: its room in scripts/tidy.py does not allow {name}"
        is_only_a_type = (str(relative), top) == (TAKES_A_GENERATOR, "random")
        if package in PURE and top in IMPURE_MODULES and not is_only_a_type:
            yield f"{relative}:{line}: {package}/ is pure and may not import {name}"
        if package in ALONE and top not in sys.stdlib_module_names | {"kingbus"}:
            yield f"{relative}:{line}: {package}/ takes only the standard library, not {name}"
        sole = SOLE_IMPORTERS.get(top)
        if sole is not None and str(relative) not in sole:
            yield f"{relative}:{line}: only {' and '.join(sole)} may import {top}"
        other = rest.split(".")[0]
        if top != "kingbus" or not other or other in {package, "__version__"}:
            continue
        if package in ALONE and other not in {"errors", *ALONE}:
            yield f"{relative}:{line}: {package}/ stands alone and may not import {name}"
        if package in NODE_PACKAGES and other == "procedures":
            yield f"{relative}:{line}: a node runs no procedures, and may not import {name}"
        other_layer = layer_of(other)
        if other_layer > own_layer:
            yield f"{relative}:{line}: {package} may not import {name}, which is above it"
        elif other_layer == own_layer and LAYERS[own_layer] != BASE:
            yield f"{relative}:{line}: {package} may not import its sibling {name}"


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
    paths = {path for each in EVALUATOR.split() for path in (ROOT / "kingbus/sql").glob(each)}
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
                f"{path.relative_to(ROOT)}:{line}: use kingbus.existence, which does not take an error for absence"
                for line in silent_path_checks(tree)
            ]
            module = ".".join(path.relative_to(ROOT).with_suffix("").parts)
            edges += [(module, name) for _, name in imported if name.startswith("kingbus.")]
    return [*found, *circles(edges), *overgrown(statements), *misworded(ROOT)]


if __name__ == "__main__":
    found = check()
    print("\n".join(found))
    sys.exit(1 if found else 0)
