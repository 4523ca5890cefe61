"""Reads printed advice as an operator would, and says what is wrong with it. Pure."""

import re
import shlex
from collections.abc import Collection

from tests.drills.primary.lives import Need

Command = tuple[str, ...]

_ARGUMENT = r"--[a-z-]+|[A-Z][A-Z_:]*[A-Z]\b|[\w.-]+:[\w.,:-]*\w|\d+m?s\b"
_COMMAND = re.compile(rf"`kingbus ([^`]+)`|\bkingbus ([a-z]+ [a-z-]+(?: (?:{_ARGUMENT}))*)")
"""Within a sentence, a command without backticks ends before the first word that cannot be an argument."""
_GTID_SET = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}:\d+|(?:accept-gap|give-up|--accept-errant) SET\b")
_PURGE = re.compile(r"PURGE (?:BINARY|MASTER) LOGS|RESET (?:BINARY LOGS|MASTER)")
_GTID_MODE = re.compile(r"gtid_mode`? ?(?:=|to) ?[`']?(ON_PERMISSIVE)", re.IGNORECASE)
_NEW_SCHEMA = re.compile(r"\bread (?:the schema|it) anew\b")
_IF_LEFT_OUT = re.compile(r"Before you leave (?:them )?out\b.*?\banew\b")
_GAP_STEPS = re.compile(r"with a gap: (.*?)\. Each reader")
_WAIT = re.compile(r"first wait for the relay's next attempt|let it commit a transaction first")
_PLACEHOLDER = re.compile(r"[A-Z][A-Z_:]+")
_WAYS_ON = {("source", verb) for verb in ("failover", "accept-gap", "give-up")}
_FILE = r"[\w.-]+\.\d{6,}"
_SERVED_PLACE = re.compile(rf"({_FILE})'?(?::|,? (?:at )?position )(\d+)")


def find_commands(text: str) -> list[Command]:
    """Return the arguments of each printed command, once."""
    return list(dict.fromkeys(tuple(shlex.split(quoted or bare)) for quoted, bare in _COMMAND.findall(text)))


def find_fault(text: str, *, has_gtids: bool, production: Collection[str], needs: Need = Need.DECISION) -> str:
    """Return why this text must not be printed, or "". `production` has the primary's addresses."""
    if not has_gtids and (found := _GTID_SET.search(text)):
        return f"it names a GTID set for a relay without GTIDs: {found[0]}"
    # No log is ever damaged here, so a purge can only destroy transactions.
    if found := _PURGE.search(text):
        return f"it advises {found[0]} for an intact log"
    for command in find_commands(text):
        # Where the logs cannot show the place, the relay cannot know that nothing is lost.
        if command[:2] in {("source", "accept-gap"), ("source", "give-up")} and not needs & (
            Need.PLACE | Need.DECISION
        ):
            return f"it offers to do without transactions, although none is lost: kingbus {shlex.join(command)}"
        erased = {word for before, word in zip(("", *command), command, strict=False) if before != "--from"}
        if "--erase" in command and erased & set(production):
            return f"it offers to erase the production address: kingbus {shlex.join(command)}"
    return ""


def is_needed(command: Command, needs: Need) -> bool:
    """Return whether the relay may stop for this command after an event with these needs."""
    if Need.DECISION in needs:
        return True
    if command == ("source", "start"):
        return Need.GTID_MODE in needs
    allowed = {"--to", "--at", "--accept-unproven"} if Need.PLACE in needs else {"--to"}
    options = {word for word in command if word.startswith("--")}
    return bool(needs) and command[:2] == ("source", "failover") and options <= allowed


def choose(text: str, *, published: str) -> Command | None:
    """Return the first complete command with which the relay is said to go on, unless the text says to wait.

    Only the `published` place is filled in. `source start` decides nothing, so it counts only if no other is offered.
    """
    filled = (_fill_in(command, published) for command in find_commands(text))
    # The status also says that a source was chosen by `kingbus source failover`, which is no advice.
    complete = [
        each for each in filled if each != ("source", "failover") and not any(map(_PLACEHOLDER.fullmatch, each))
    ]
    ways = [each for each in complete if each[:2] in _WAYS_ON] + [it for it in complete if it == ("source", "start")]
    return ways[0] if ways and not asks_to_wait(text) else None


def asks_to_wait(text: str) -> bool:
    """Return whether the text says that the relay will have other advice soon."""
    return bool(_WAIT.search(text))


def list_steps(text: str, command: Command) -> list[Command]:
    """Return `command` with the others that the text lists in the same sentence about a gap."""
    listed = (find_commands(each) for each in _GAP_STEPS.findall(" ".join(text.split())))
    return next((steps for steps in listed if command in steps), [command])


def is_same(one: Command, other: Command) -> bool:
    """Return whether two commands differ at most in their places and sets, which move while the primary writes."""
    return [word for word in one if ":" not in word] == [word for word in other if ":" not in word]


def find_gtid_mode(text: str) -> str:
    """Return the `gtid_mode` that the text says to set at the source, or ""."""
    found = _GTID_MODE.search(text)
    return found[1] if found else ""


def asks_for_new_schema(text: str) -> bool:
    """Return whether the text says that readers have to learn the tables again, even if nothing is left out."""
    return bool(_NEW_SCHEMA.search(_IF_LEFT_OUT.sub("", text)))


def find_place_to_go_on(error: str) -> tuple[str, int] | None:
    """Return the last file and position in a reader's error."""
    places = _SERVED_PLACE.findall(error)
    return (places[-1][0], int(places[-1][1])) if places else None


def find_files(error: str) -> list[str]:
    """Return the names of binary logs in a reader's error."""
    return list(dict.fromkeys(re.findall(_FILE, error)))


def _fill_in(command: Command, published: str) -> Command:
    pairs = zip(("", *command), command, strict=False)
    return tuple(published if published and pair == ("--at", "PLACE") else pair[1] for pair in pairs)
