"""Checks the commands that kingbus prints against its own parser, without running them."""

import re
import shlex

from kingbus.cli.common.trust import reset_https_options
from kingbus.cli.main import command_tree


def commands_in(action: str) -> list[str]:
    """The action itself if it begins with `kingbus`, or else its commands in backticks."""
    return [action] if action.startswith("kingbus ") else re.findall("`(kingbus [^`]+)`", action)


def usage_error(line: str) -> str:
    """Why the parser refuses this command; "" if it accepts it."""
    command, words = command_tree(), shlex.split(line)[1:]
    while hasattr(command, "commands"):
        if not words or words[0] not in command.commands:
            return f"{command.name} needs one of its subcommands"
        command = command.commands[words.pop(0)]
    try:
        command.make_context(command.name, words)
    except Exception as error:  # typer's usage errors are not public
        if not hasattr(error, "format_message"):
            raise
        return str(error.format_message())
    finally:
        reset_https_options()
    return ""


def assert_complete(*actions: str) -> None:
    """Fail unless the parser accepts every command in these texts."""
    lines = [line for action in actions for line in commands_in(action)]
    refused = {line: why for line in lines if (why := usage_error(line))}
    assert not refused, "\n".join(f"{line}: {why}" for line, why in refused.items())
