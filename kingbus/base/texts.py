"""Makes untrusted text from clients and database servers safe to display, by limiting its length and escaping control
characters.

Such text reaches logs, metrics and terminals, where escape codes would take effect, and a very long text could exceed
the size limit of messages between nodes. This module also quotes values for printed shell commands and SQL, and
describes JSON errors.
"""

import json
import re
import shlex
from collections.abc import Callable, Iterable
from pathlib import PurePath
from typing import Any, Final

DISPLAYED_TEXT_CHARS_MAX = 255
"""The default length in characters to which untrusted text is cut for display. It fits any MySQL host name (255
characters), user name (32) or UUID (36).
"""
NEW_RESOURCE_ID_TEXT: Final = (
    "After a blue/green switch or a restore the server has another resource id, which the IAM policy must name too"
)
"""The cause of a refused login token that nobody has brought about at the relay or in the policy."""


def escape_and_truncate(text: str, longest: int = DISPLAYED_TEXT_CHARS_MAX, *, keep: str = "") -> str:
    """Cut `text` to `longest` characters, and escape unprintable characters not in `keep`."""
    is_longer = len(text) > longest
    text = text[:longest]
    if not text.isprintable():
        text = "".join(each if each.isprintable() or each in keep else ascii(each)[1:-1] for each in text)
        is_longer = is_longer or len(text) > longest
    return f"{text[: longest - 3]}..." if is_longer else text


_UNSAFE_DISPLAY_CHAR_PATTERN: Final = re.compile(
    r"[\x00-\x08\x0a-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
)
"""Matches characters that end a line, act on a terminal, reorder text, or cannot be encoded. Tabs, and the spaces and
joiners of other scripts, do none of that.
"""


def format_count_with_noun(number: int, noun: str) -> str:
    """Format a number with its noun in the singular or plural: `1 file`, `2 files`."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def format_and_n_more_suffix(number: int) -> str:
    """Return " and N more" for a list from which `number` items were left out, or "" for none."""
    return f" and {number:,} more" if number > 0 else ""


def escape_to_one_line(text: str) -> str:
    """Escape the characters that would break `text` across lines or change its display order."""
    return text if text.isprintable() else _UNSAFE_DISPLAY_CHAR_PATTERN.sub(lambda found: ascii(found[0])[1:-1], text)


def quote_shell_word(value: object, *, keeps_backticks: bool = False) -> str:
    """Quote a value as one argument of a shell command that kingbus prints for an operator to paste.

    Backticks are normally written as escapes, because messages enclose commands in backticks. `keeps_backticks` leaves
    them readable, as in SQL names; use it only if the message does not enclose the command that way.
    """
    text = str(value)
    if isinstance(value, PurePath) and text.startswith("-"):
        # Put `./` before a path that begins with a dash, so that the printed command does not take the path for an
        # option.
        text = f"./{text}"
    if text.isprintable() and (keeps_backticks or "`" not in text):
        return shlex.quote(text)
    # Encode the value as octal escapes for the shell's printf. Written directly, unprintable characters would be
    # mangled when the message is displayed, and a backtick would seem to end the command, which messages enclose in
    # backticks.
    start = text.rstrip("\n")
    octal = "".join(chr(byte) if bytes((byte,)).isalnum() else f"\\{byte:03o}" for byte in _encode_file_name(start))
    # Append the value's trailing newlines as `$'\n'`, because the shell's `$(printf ...)` would
    # strip them.
    return f"\"$(printf '{octal}')\"" + "$'\\n'" * (len(text) - len(start))


def _encode_file_name(text: str) -> bytes:
    """Encode `text` as UTF-8. If it is a file name with non-UTF-8 bytes, which Python represents as surrogates, restore
    those original bytes.
    """
    try:
        return text.encode(errors="surrogateescape")
    except UnicodeEncodeError:
        return text.encode(errors="replace")


def format_instance_seed_command(address: str = "HOST:PORT", user: str = "USER", *, can_clone: bool = True) -> str:
    """Format the command that erases and rebuilds a server, for a message to suggest."""
    return f"kingbus instance seed {quote_shell_word(address)} --as {quote_shell_word(user)} --erase" + (
        "" if can_clone else " --with COMMAND"
    )


def format_instance_add_command(address: str) -> str:
    """Format the `kingbus instance add` command that makes the database server at `address` a replica of the relay, for
    an error message to suggest.
    """
    return f"kingbus instance add {quote_shell_word(address)} --as USER"


def format_instance_verify_command(address: str) -> str:
    """Format the `kingbus instance verify` command that compares the rows of the server at `address` with the source's
    rows, for an error message to suggest.
    """
    return f"kingbus instance verify {quote_shell_word(address)} --as USER"


def format_promotion_command(address: str = "HOST:PORT", user: str = "USER") -> str:
    """Return the command that makes the replica at `address` the source."""
    return f"kingbus source failover --to {quote_shell_word(address)} --as {quote_shell_word(user)}"


def format_source_rejoin_command(address: str) -> str:
    """Return the command that makes a former source a replica."""
    return f"kingbus source rejoin {quote_shell_word(address)} --as USER"


def format_source_reseeded_command(identity: str) -> str:
    """Format the `kingbus source reseeded` command, for an error message to suggest. With that command an operator
    declares that a server whose rows may have diverged has been rebuilt.
    """
    return f"kingbus source reseeded {quote_shell_word(identity)}"


def quote_shell_words(words: Iterable[object]) -> str:
    """Quote each of `words` for a POSIX shell, and join them with spaces into a command line that an operator can
    paste.
    """
    return " ".join(map(quote_shell_word, words))


def format_shell_arguments(name: str, **options: object) -> str:
    """Format the positional argument `name` and the `options` as shell-quoted words, for a command that is printed for
    an operator. For example, ("bob", read_only=True, host="db1") gives `bob --read-only --host db1`. Options with a
    false or empty value are left out.
    """
    words = [
        f"--{option.replace('_', '-')}" + ("" if value is True else f" {quote_shell_word(value)}")
        for option, value in options.items()
        if value
    ]
    if name.startswith("-"):
        return " ".join([*words, "--", quote_shell_word(name)])
    return " ".join([quote_shell_word(name), *words])


def quote_sql_string(text: str) -> str:
    """Quote `text` as an SQL string literal."""
    return "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def decode_if_bytes(value: Any) -> Any:
    """Return `value` as a string if it is bytes, because some MySQL 8 versions return information_schema
    text as bytes.
    """
    return value.decode(errors="replace") if isinstance(value, bytes) else value


def quote_sql_identifier(name: str) -> str:
    """Quote `name` as an SQL identifier."""
    return f"`{name.replace('`', '``')}`"


def is_valid_utf8(value: str) -> bool:
    """Return whether a string from an environment variable was valid UTF-8. Python decodes invalid bytes as lone
    surrogates, which cannot be encoded again.
    """
    try:
        value.encode()
    except UnicodeEncodeError:
        return False
    return True


UUID: Final = r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"


def make_regex_validator(pattern: str, words: str) -> Callable[[str], str]:
    """Return a validator that passes a text only if all of it matches `pattern`.

    Otherwise the validator raises ValueError, which describes the valid form with `words`.
    """
    compiled = re.compile(pattern)

    def check(text: str) -> str:
        if not compiled.fullmatch(text):
            raise ValueError(f"must be {words}")
        return text

    return check


_CHANNEL_COMMAND_REGEX: Final = re.compile(r"(?<=kingbus )(?:source|instance) (?!copy-accounts)[a-z-]++(?! --channel)")


def add_channel_option_to_commands(text: str, channel: str) -> str:
    """Add `--channel` to every `kingbus source` and `kingbus instance` command in `text`."""
    if not channel:
        return text
    return _CHANNEL_COMMAND_REGEX.sub(lambda command: f"{command[0]} --channel {channel}", text)


def remove_backticks(advice: str) -> str:
    """Remove all backticks from a hint for the operator, so that the commands in it appear as plain text."""
    return advice.replace("`", "")


def describe_json_error(error: Exception) -> str:
    """Turn an exception from parsing JSON or reading its fields into a short phrase for an error message, such as "it
    is empty" or "it has no name".
    """
    if isinstance(error, json.JSONDecodeError) and not error.doc:
        return "it is empty"
    if isinstance(error, json.JSONDecodeError | UnicodeDecodeError | RecursionError):
        return "the content cannot be parsed, because it is not JSON"
    if isinstance(error, KeyError):
        return f"it has no {escape_and_truncate(str(error.args[0]))}" if error.args else "a value is missing"
    if isinstance(error, TypeError | AttributeError | IndexError):
        return "a value has another type than expected in the JSON"
    return escape_and_truncate(str(error))


def format_proxy_advice(what: str, *, kind: str = "server") -> str:
    """Say how the proxies get a further server or node, in words that fit the haproxy.cfg of every release."""
    return (
        f"add {what} to each such proxy's haproxy.cfg, in every place where that lists the {kind}s, and reload "
        "HAProxy (with hard-stop-after, its sessions must then reconnect)"
    )
