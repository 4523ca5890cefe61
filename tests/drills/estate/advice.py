"""The commands in what kingbus prints, as a reader would copy them. Pure."""

import re

_UUID_OR_SET = r"mariadb-server-\d+|[0-9a-f]+-[0-9a-f]+-[-\w:.,]*\w"
_VALUE = rf"(?:[\w.]+:\d+|HOST:PORT|SET|USER|\d+m?s|{_UUID_OR_SET})"
_OPTION = rf"--[a-z-]*[a-z](?: {_VALUE}(?:,{_VALUE})*)?"
_COMMAND = re.compile(rf"kingbus ((?:source|replica) [a-z-]*[a-z](?: (?:{_OPTION}|{_VALUE}))*)")
_EXAMINATION = re.compile(rf"`kingbus ((?:doctor|instance verify {_VALUE})(?: {_OPTION})+)`")


def commands_in(text: str) -> list[tuple[str, ...]]:
    """The words of each command about sources or replicas, once, in the order of the text."""
    return list(dict.fromkeys(tuple(each.split()) for each in _COMMAND.findall(text)))


def examinations_in(text: str) -> list[tuple[str, ...]]:
    """The words of each command that finds out whether a restarted server has lost rows."""
    return list(dict.fromkeys(tuple(each.split()) for each in _EXAMINATION.findall(text)))


def consents_in(text: str) -> list[tuple[str, ...]]:
    """The options with which a refused failover is said to go ahead."""
    found = re.findall(rf"--accept-(?:errant {_VALUE}|loss|unproven)", text)
    return list(dict.fromkeys(tuple(each.split()) for each in found))


def size_of(gtids: str) -> int:
    """The number of transactions in a set of either flavor, as kingbus writes it."""
    mysql = re.findall(r":(\d+)(?:-(\d+))?", gtids)
    ranges = mysql or re.findall(r"\d+-\d+-(\d+)(?:\.\.(\d+))?", gtids)
    return sum(int(last or first) - int(first) + 1 for first, last in ranges)
