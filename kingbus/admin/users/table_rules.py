"""Decides whether a user's `--tables` list is refused, from what is known of the source's tables. Pure.

A pattern that matches no table is refused when it is stored. A list without the parent of a cascading foreign key
harms only a replica, because InnoDB does not log the rows of a cascade. So it is refused once a replica uses it.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from difflib import SequenceMatcher
from typing import Final

from kingbus.base.errors import UnacceptedRiskError
from kingbus.base.inputs.table_patterns import TablePatterns, exact_table_pattern
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.servers.foreign_keys import ForeignKey

ACCEPT_MISSING_TABLES: Final = "--accept-missing-tables"
ACCEPT_CASCADES: Final = "--accept-cascades"
_LETTER_CASE_NOTES_MAX: Final = 5
_NAMES_CHARACTERS_MAX: Final = 150
"""A replica shows only the beginning of a long error."""
_TYPO_SIMILARITY_MIN: Final = 0.9


@dataclass(frozen=True, slots=True, kw_only=True)
class TableSurvey:
    """What the source and the log have shown of the tables that a list may mean."""

    names: Sequence[tuple[str, str]] = ()
    keys: Sequence[ForeignKey] = ()
    account: str = ""
    """The account with which the source was read, if it was."""
    is_complete: bool = False
    """Whether that account may read every table of the list."""
    login_failure: str = ""
    is_login_refused: bool = False


class TableListError(UnacceptedRiskError):
    def __init__(self, risk: str, survey: TableSurvey, *, option: str, instead: str) -> None:
        failure = f"; --queries-as does not work at present: {survey.login_failure}" if survey.login_failure else ""
        super().__init__(risk + failure, option=option, instead=instead)
        self.instead = instead
        self.is_login_refused = survey.is_login_refused


def judge_patterns(patterns: TablePatterns, survey: TableSurvey, *, accepted: Collection[str]) -> Iterator[str]:
    """Raise TableListError for a pattern without a table, unless it is `accepted`. Yield the remaining doubts.

    The log lacks an idle table. So without the source's word, an inclusion is refused only if it looks like a typo.
    An exclusion always needs its table, since it would leak.
    """
    names, known = survey.names, {each.lower() for each in accepted}
    cases = sorted({patterns.describe_letter_case_mismatch(*name) for name in names} - {""})[:_LETTER_CASE_NOTES_MAX]
    unmatched = patterns.inclusions_without_match(names) + patterns.exclusions_without_match(names)
    others = {f"{db}.{each}".lower() for db, table in names if not patterns.matches(db, table) for each in (table, "*")}
    refused = [
        each
        for each in unmatched
        if each.lower() not in known
        if survey.account or cases or each.startswith("!") or any(_is_typo(each.lower(), it) for it in others)
    ]
    where = "in a short search of the log"
    if survey.account:
        where = f"that {escape_and_truncate(survey.account)} can see at the source"
    if refused:
        risk = "; ".join([f"the pattern in --tables {_join(refused)} matches no table {where}", *cases])
        instead = "check the spelling" + (
            "" if survey.is_complete else ", or give --queries-as an account that sees it"
        )
        raise TableListError(risk, survey, option=ACCEPT_MISSING_TABLES, instead=instead)
    yield from cases
    if unmatched:
        yield f"the pattern in --tables {_join(unmatched)} matches no table {where}: check the spelling"


def _is_typo(pattern: str, name: str) -> bool:
    """Tell whether two names differ by a letter or two, and not just by a number."""
    if abs(len(pattern) - len(name)) > 1:
        return False
    matcher = SequenceMatcher(None, pattern, name)
    rest = "".join(pattern[a:b] + name[c:d] for kind, a, b, c, d in matcher.get_opcodes() if kind != "equal")
    return 0 < len(rest) <= 2 and not rest.isdigit() and matcher.ratio() >= _TYPO_SIMILARITY_MIN


def list_outward_cascades(patterns: TablePatterns, keys: Iterable[ForeignKey]) -> list[ForeignKey]:
    return [
        key
        for key in keys
        if key.may_change_child_rows
        and patterns.matches(key.child_table.schema, key.child_table.name)
        and not patterns.matches(key.parent_table.schema, key.parent_table.name)
    ]


def find_replica_risk(patterns: TablePatterns, survey: TableSurvey) -> TableListError | None:
    """Return why a replica with this list may miss changes, or None if the source has shown that it does not."""
    if keys := list_outward_cascades(patterns, survey.keys):
        children = _join(str(key.child_table) for key in keys)
        parents = _join(exact_table_pattern(key.parent_table.schema, key.parent_table.name) for key in keys)
        risk = f"a replica would miss the changes that foreign keys cascade to {children} from outside --tables"
        instead = f"add {parents} to --tables"
        instead += ", and remove any exclusion that matches" if patterns.excluding_patterns else ""
    elif not survey.is_complete:
        risk = "a replica would miss changes that foreign keys cascade from outside --tables, and the keys are unknown"
        instead = "give --queries-as an account that can read all of these tables"
    else:
        return None
    return TableListError(risk, survey, option=ACCEPT_CASCADES, instead=instead)


def _join(names: Iterable[str]) -> str:
    return escape_and_truncate(",".join(dict.fromkeys(names)), _NAMES_CHARACTERS_MAX)
