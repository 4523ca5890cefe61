"""Keeps, in the leader's memory, how the guards find each candidate to differ from the source."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

import trio

from kingbus.base.problems import Problem
from kingbus.base.texts import escape_and_truncate, quote_shell_word
from kingbus.failover.likeness import CandidateComparison
from kingbus.failover.problems import FailoverProblem

_VALID_SECONDS: Final = 5.0
_GUARDS_MAX: Final = 32
_TEXT_CHARS_MAX: Final = 20_000


class CandidateDifferences:
    """The guards compare at different moments. So that a warning does not flicker, the mildest report counts."""

    def __init__(self) -> None:
        self._reports: dict[str, tuple[float, Mapping[str, Mapping[str, Any] | None]]] = {}

    def store(self, guard: str, facts: Mapping[str, Mapping[str, Any] | None]) -> None:
        self._reports = dict(list(self._list_recent().items())[:_GUARDS_MAX])
        self._reports[guard] = trio.current_time(), facts

    def get(self, source: str, address: str) -> CandidateComparison:
        reported = (CandidateComparison.find_in(facts.get(address)) for _, facts in self._list_recent().values())
        current = (each for each in reported if each and each.source == source)
        return min(current, key=lambda each: len(each.differences), default=CandidateComparison(source=source))

    def problems(self, source: str, address: str) -> Iterator[Problem]:
        found = self.get(source, address)
        if found.settings:
            remedy = escape_and_truncate(found.remedy, _TEXT_CHARS_MAX)
            text = escape_and_truncate(found.text, _TEXT_CHARS_MAX)
            yield Problem(code=FailoverProblem.INSTANCE_DIFFERS, subject=address, text=text, action=remedy)
        if found.account_gaps:
            replica, primary = quote_shell_word(address), quote_shell_word(source)
            yield Problem(
                code=FailoverProblem.INSTANCE_LACKS_ACCOUNTS,
                subject=address,
                text=f"{address} lacks accounts or grants of {source}, so applications may be refused after a "
                f"failover: {escape_and_truncate(found.account_gaps, _TEXT_CHARS_MAX)}",
                action=f"kingbus instance copy-accounts {replica} --from {primary} --as USER",
            )

    def _list_recent(self) -> dict[str, tuple[float, Mapping[str, Mapping[str, Any] | None]]]:
        since = trio.current_time() - _VALID_SECONDS
        return {name: each for name, each in self._reports.items() if each[0] > since}
