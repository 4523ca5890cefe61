"""Keeps what promotions have left undone, until it is done or an operator accepts it.

The record is `SourceChoice.review`. It outlasts later changes of the source, and has at most one leftover of each kind,
except for commits, of which each lost server has its own.
"""

from typing import Final

from kingbus.base.pb.command_pb2 import Leftover, SourceChoice
from kingbus.relay.state.promotion import PROMOTION_DONE

COMMITS: Final = "commits"
EVENTS: Final = "events"
SETTINGS: Final = "settings"
ACCOUNTS: Final = "accounts"
LEFTOVERS_MAX: Final = 16


def note_promotion_done(choice: SourceChoice) -> None:
    """Record that the new source has yet to be compared with the former one, and whether commits may be missing."""
    promotion, review = choice.promotion, choice.review
    assert promotion.state == PROMOTION_DONE
    review.revision += 1
    # A server whose own promotion was never finished has had no applications.
    # A standby that the relay pulled from already is recorded as replacing itself.
    has_predecessor = promotion.replaces != promotion.candidate and not promotion.HasField("unfinished")
    if review.identity != choice.server_uuid and has_predecessor:
        review.unread = promotion.replaces
    for each in (promotion, promotion.unfinished):
        # A source that could be made read-only has answered, and the promotion has waited for all its commits.
        was_fenced = any(server.address == each.replaces for server in each.fenced)
        if each.commit_doubt and not was_fenced and len(review.leftovers) < LEFTOVERS_MAX:
            identity = next((old.server_uuid for old in choice.retired if old.address == each.replaces), "")
            review.leftovers.add(kind=COMMITS, former=each.replaces, former_identity=identity, text=each.commit_doubt)


def note_rejoined(choice: SourceChoice, identity: str) -> None:
    """End the doubt about a former source's commits, because its rejoin has shown all that only it had."""
    _remove(choice, [e for e in choice.review.leftovers if (e.kind, e.former_identity) == (COMMITS, identity)])


def note_erased(choice: SourceChoice, address: str) -> None:
    """Record that a former source is being seeded, and so proves nothing about its time as the source any more."""
    for each in choice.review.leftovers:
        if each.former == address and not each.is_former_erased:
            each.is_former_erased, each.former_identity = True, ""
            choice.review.revision += 1
    if choice.review.unread == address:
        choice.review.unread = ""
        choice.review.revision += 1


def accept(choice: SourceChoice, kind: str) -> None:
    """Forget the leftovers of one kind. Accepted settings are those that the applications have from now on."""
    found = [each for each in choice.review.leftovers if each.kind == kind]
    if found and kind == SETTINGS:
        choice.review.reading = ""
    _remove(choice, found)


def list_changed_settings(choice: SourceChoice) -> list[str]:
    """Name the settings in which the source differs from what the applications had."""
    return [name for each in choice.review.leftovers if each.kind == SETTINGS for name in each.names]


def get_holder_of_accounts(choice: SourceChoice) -> str:
    """Return the former source that has accounts which the source lacks, or ""."""
    return next((each.former for each in choice.review.leftovers if each.kind == ACCOUNTS), "")


def _remove(choice: SourceChoice, found: list[Leftover]) -> None:
    for each in found:
        choice.review.leftovers.remove(each)
        choice.review.revision += 1
