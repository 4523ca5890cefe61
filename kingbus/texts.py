"""Makes text from clients and sources safe to show: limits its length and escapes control
characters.

Such text reaches logs, metrics, tables and terminals, where an escape code would take effect. A
very long one would keep members from talking to each other. Also quotes it for printed commands
and statements, and turns errors of parsers into sentences.
"""

import json
import re
import shlex
from collections.abc import Callable, Iterable
from pathlib import PurePath
from typing import Final

NAME_CHARACTERS_MAX = 255
"""For names: MySQL's host names have up to this many characters, users 32, a UUID 36."""


def plain(text: str, longest: int = NAME_CHARACTERS_MAX, *, keep: str = "") -> str:
    """The text cut at `longest`, with unprintable characters escaped, except those in `keep`."""
    is_longer = len(text) > longest
    text = text[:longest]
    if not text.isprintable():
        text = "".join(
            each if each.isprintable() or each in keep else ascii(each)[1:-1] for each in text
        )
        is_longer = is_longer or len(text) > longest
    return f"{text[: longest - 3]}..." if is_longer else text


_ACTIVE: Final = re.compile(
    r"[\x00-\x08\x0a-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
)
"""What ends a line, acts on a terminal, reorders text, or cannot be encoded. Tabs, and the spaces
and joiners of other scripts, do none of that."""


def counted(number: int, noun: str) -> str:
    """A number with its noun in the singular or plural: `1 file`, `2 files`."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def and_more(number: int) -> str:
    """The end of a list from which `number` items were left out; "" if none were."""
    return f" and {number:,} more" if number > 0 else ""


def one_line(text: str) -> str:
    """The text, escaped so that it stays on its line and is shown in its order."""
    return text if text.isprintable() else _ACTIVE.sub(lambda found: ascii(found[0])[1:-1], text)


def shell_word(value: object, *, keeps_backticks: bool = False) -> str:
    """A value as one word of a command that is printed to be pasted into a POSIX shell.

    `keeps_backticks` leaves SQL names readable, in a command that no backtick ends.
    """
    text = str(value)
    if isinstance(value, PurePath) and text.startswith("-"):
        text = f"./{text}"  # or it is taken for an option
    if text.isprintable() and (keeps_backticks or "`" not in text):
        return shlex.quote(text)
    # Output escapes unprintable characters, and messages end a command with a backtick, so the
    # shell has to make both.
    start = text.rstrip("\n")
    octal = "".join(
        chr(byte) if bytes((byte,)).isalnum() else f"\\{byte:03o}" for byte in _bytes_of(start)
    )
    # Command substitution drops trailing line breaks.
    return f"\"$(printf '{octal}')\"" + "$'\\n'" * (len(text) - len(start))


def _bytes_of(text: str) -> bytes:
    """The bytes of a name; Python keeps those of a file name that are not UTF-8 as surrogates."""
    try:
        return text.encode(errors="surrogateescape")
    except UnicodeEncodeError:
        return text.encode(errors="replace")


def seed_command(address: str = "HOST:PORT", user: str = "USER") -> str:
    """The command that rebuilds a server, for advice."""
    return f"kingbus instance seed {shell_word(address)} --as {shell_word(user)} --erase"


def add_command(address: str) -> str:
    """The command that attaches a server, for advice."""
    return f"kingbus instance add {shell_word(address)} --as USER"


def verify_command(address: str) -> str:
    """The command that compares a server's rows with the source's, for advice."""
    return f"kingbus instance verify {shell_word(address)} --as USER"


def reseeded_command(identity: str) -> str:
    """The command with which an operator vouches for a suspect server, for advice."""
    return f"kingbus source reseeded {shell_word(identity)}"


def shell_words(words: Iterable[object]) -> str:
    """Several words of a command, each quoted by `shell_word`."""
    return " ".join(map(shell_word, words))


def shell_arguments(name: str, **options: object) -> str:
    """A command's argument and its options; empty options are left out, True is a flag."""
    words = [
        f"--{option.replace('_', '-')}" + ("" if value is True else f" {shell_word(value)}")
        for option, value in options.items()
        if value
    ]
    if name.startswith("-"):
        return " ".join([*words, "--", shell_word(name)])
    return " ".join([shell_word(name), *words])


def sql_string(text: str) -> str:
    """A string literal."""
    return "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def sql_name(name: str) -> str:
    """The name as an identifier of SQL."""
    return f"`{name.replace('`', '``')}`"


def is_text(value: str) -> bool:
    """Whether a value of the environment was UTF-8; Python keeps other bytes as lone surrogates."""
    try:
        value.encode()
    except UnicodeEncodeError:
        return False
    return True


UUID: Final = r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"


def matching(pattern: str, words: str) -> Callable[[str], str]:
    """A function that returns a text if all of it matches. Otherwise it raises ValueError, which
    describes the valid form in `words`.
    """
    compiled = re.compile(pattern)

    def check(text: str) -> str:
        if not compiled.fullmatch(text):
            raise ValueError(f"must be {words}")
        return text

    return check


_COMMAND: Final = re.compile(r"(?<=kingbus )(?:source|instance) [a-z-]++(?! --channel)")


def for_channel(text: str, channel: str) -> str:
    """The text, whose commands about a source are meant for this channel."""
    if not channel:
        return text
    return _COMMAND.sub(lambda command: f"{command[0]} --channel {channel}", text)


def unmarked(advice: str) -> str:
    """The advice without the backticks around its commands."""
    return advice.replace("`", "")


def unreadable(error: Exception) -> str:
    """Why stored or received JSON could not be read, from the exception."""
    if isinstance(error, json.JSONDecodeError) and not error.doc:
        return "it is empty"
    if isinstance(error, json.JSONDecodeError | UnicodeDecodeError | RecursionError):
        return "it is not JSON"
    if isinstance(error, KeyError):
        return f"it has no {plain(str(error.args[0]))}" if error.args else "a value is missing"
    if isinstance(error, TypeError | AttributeError | IndexError):
        return "a value has another type"
    return plain(str(error))
