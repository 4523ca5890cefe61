"""Every command in a problem's action or advice is complete.

Texts that are put together at run time are also parsed in each drill; see `problem_drills`.
"""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import kingbus
from kingbus.admin.health.checks.finding import build_finding
from kingbus.base.problems import problem_kinds
from tests.support.printed_commands import assert_complete, usage_error

MAKES_PROBLEMS = re.compile(r"\b(Problem|build_finding|SourceRuleExplanation|FilterDecision|PromotionAssessment)\(")
BEGINNINGS = {"kingbus X", "kingbus source candidates X"}
"""Here X stands for several words."""


def texts_in(node: ast.AST) -> Iterator[str]:
    """The strings of a module, with X for each value, but without docstrings and errors."""
    match node:
        case ast.Expr(value=ast.Constant()) | ast.Raise():
            return
        case ast.Constant(value=str(text)):
            yield text + "X" if text.endswith(" ") else text
        case ast.JoinedStr(values=parts):
            yield "".join(str(p.value) if isinstance(p, ast.Constant) else "X" for p in parts)
        case _:
            for child in ast.iter_child_nodes(node):
                yield from texts_in(child)


def test_every_suggested_command_has_all_required_arguments() -> None:
    """Also once a channel and the node's URL are added."""
    texts = [text for kind in problem_kinds().values() for text in (kind.action, kind.advice, kind.cause)]
    for path in Path(kingbus.__file__).parent.rglob("*.py"):
        if MAKES_PROBLEMS.search(code := path.read_text()):
            texts += texts_in(ast.parse(code))
    texts = [text for text in texts if "kingbus " in text and text not in BEGINNINGS]
    found = [build_finding("stray", "a", "b", action=text) for text in texts]
    assert len(found) > 80
    found += [each.with_channel_name("c").copy_with_connection_options(admin="http://n1:9595") for each in found]
    assert_complete(*(each.action for each in found))


@pytest.mark.parametrize("words", ["source", "source candidates shows it", "source guard", "status --no-such-option"])
def test_suggested_command_with_missing_arguments_is_detected_as_a_usage_error(words: str) -> None:
    assert usage_error(f"kingbus {words}")
