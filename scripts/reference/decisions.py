"""The table of decisions in source-decision.md; the rest of that page is written by hand."""

from kingbus.relay.source.choice.codes import SourceDecisionCode
from scripts.reference.markdown import line, table, with_generated

_CHAPTERS = {
    SourceDecisionCode.ON_RECORD: "../operating/repairing-history.md#a-source-that-was-put-back",
    SourceDecisionCode.GAP: "../operating/repairing-history.md#gaps-and-stray-transactions",
    SourceDecisionCode.ERRANT: "../reference/promotion.md#errant-transactions",
    SourceDecisionCode.STRAY: "../operating/repairing-history.md#gaps-and-stray-transactions",
}


def with_table(page: str) -> str:
    """The page with the present table after its marker."""
    rows = [(_linked(code), code.action, line(code.description)) for code in SourceDecisionCode]
    return with_generated(page, {"Decisions": table(("code", "action", "the server"), rows)})


def _linked(code: SourceDecisionCode) -> str:
    return f"[`{code}`]({_CHAPTERS[code]})" if code in _CHAPTERS else f"`{code}`"
