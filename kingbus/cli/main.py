"""Builds the `kingbus` command from its subcommands, and turns errors into one line and an exit code.

The exit code is 0 for success, 1 for a refusal or failure, and 2 for wrong usage or configuration. A traceback is shown
only if KINGBUS_TRACEBACK is set. Only the named subcommand is imported, and it imports slow modules where it needs
them.
"""

import functools
import gc
import importlib
import io
import os
import sys
from typing import Annotated, Any

import typer

from kingbus.base.errors import ERROR_MESSAGE_CHARACTERS_MAX, ConfigError, KingbusError
from kingbus.base.gtid_texts import WHOLE_SET_CHARS_MAX, shorten_gtid_sets
from kingbus.base.net import resolver
from kingbus.base.net.lookups import SLOW_SECONDS
from kingbus.cli import features
from kingbus.cli.command_line import Group
from kingbus.cli.common.help_sections import add_help_sections
from kingbus.cli.common.outcomes import ExitCode, UsageError
from kingbus.cli.common.output import print_stderr
from kingbus.cli.common.target_tls import declare_target_tls_options
from kingbus.cli.common.trust import add_options_beside, declare_https_options, reset_https_options

_COMPLETION_ENV_VARIABLE = "_KINGBUS_COMPLETE"
"""The environment variable that a shell sets when it asks for tab completions."""


def _print_version_and_exit(is_requested: bool) -> None:
    if is_requested:
        from kingbus import __version__

        typer.echo(f"kingbus {__version__}")
        raise typer.Exit


def _declare_global_options(
    version: Annotated[
        bool, typer.Option("--version", callback=_print_version_and_exit, is_eager=True, help="Print the version.")
    ] = False,
) -> None:
    del version


def command_tree() -> Any:
    """Return the typer command for `kingbus` with all subcommands."""
    return build_command_tree(features.registered())


@functools.cache
def build_command_tree(line: Group, *only: str) -> Any:
    """Build the typer command for `kingbus` with all subcommands, or with just the group or command that `only` names.
    The result is cached, because typer's inspection of the command functions is slow.
    """
    app = typer.Typer(
        name="kingbus",
        help=line.summary,
        callback=_declare_global_options,
        no_args_is_help=True,
        context_settings={"help_option_names": ["-h", "--help"]},
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
    )
    command = _explain_failed_completion_install(typer.main.get_command(_add_members(app, line, only)))
    add_options_beside("--target-password-file", command, declare_target_tls_options)
    add_options_beside("--token-file", command, declare_https_options)
    return add_help_sections(command, line)


def _add_members(app: typer.Typer, group: Group, only: tuple[str, ...]) -> typer.Typer:
    for name in only[:1] or group.members:
        match group.members[name]:
            case Group() as inner:
                empty = typer.Typer(name=name, help=inner.summary, no_args_is_help=True)
                app.add_typer(_add_members(empty, inner, only[1:]))
            case module, function:
                app.command(name)(getattr(importlib.import_module(module), function))
    return app


def _explain_failed_completion_install(command: Any) -> Any:
    """Give typer's --install-completion a clear error for a home directory that is unknown or cannot be written."""
    option = next(each for each in command.params if each.name == "install_completion")
    install = option.callback

    def install_or_explain(*arguments: object) -> object:
        try:
            return install(*arguments)
        except typer.Exit, typer.Abort:
            raise
        except (RuntimeError, OSError) as error:
            hint = "set HOME to a directory that this user can write, or use --show-completion"
            raise UsageError(f"the completion cannot be installed: {error}", hint=hint) from None

    option.callback = install_or_explain
    return command


def _build_needed_command_tree(words: list[str]) -> Any:
    """Build the typer command for these command-line arguments. Only the group or command that they begin with is
    imported, for a faster start.

    A group's help and suggestions for a mistyped name need all its members, and shell completion needs all subcommands.
    """
    line = features.registered()
    only: list[str] = []
    reached: Group | tuple[str, str] = line
    for word in () if _COMPLETION_ENV_VARIABLE in os.environ else words:
        if not isinstance(reached, Group) or word not in reached.members:
            break
        reached = reached.members[word]
        only.append(word)
    return build_command_tree(line, *only)


def run_cli_command(arguments: list[str] | None = None) -> int:
    """Run one command and return its exit code."""
    command = _build_needed_command_tree(sys.argv[1:] if arguments is None else arguments)
    try:
        code = command.main(arguments, prog_name="kingbus", standalone_mode=False)
    except UsageError as error:
        print_stderr(f"kingbus: {error.explain()}")
        return ExitCode.USAGE
    except ConfigError as error:
        for problem in error.problems:
            print_stderr(f"kingbus: {problem}")
        return ExitCode.USAGE
    except KingbusError as error:
        first, *others = error.explain_in_lines()
        for line in f"kingbus: {first}", *others:
            # An error has no --json, so shorten only the sets that its limit on length has cut anyway.
            print_stderr(shorten_gtid_sets(line, whole="", longest=ERROR_MESSAGE_CHARACTERS_MAX - WHOLE_SET_CHARS_MAX))
        return ExitCode.FAILED
    except KeyboardInterrupt, typer.Abort:
        return ExitCode.FAILED
    except BrokenPipeError:
        # The program reading our output has exited, as with `| head`. Redirect stdout to /dev/null, so that Python does
        # not report another BrokenPipeError when it flushes at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return ExitCode.FAILED
    except Exception as error:  # noqa: BLE001 - one line instead of a traceback
        return _print_error_and_get_exit_code(error)
    finally:
        reset_https_options()
    return int(code or 0)


def _print_error_and_get_exit_code(error: Exception) -> int:
    # typer's usage errors have no public class, so recognize them by their message and exit code.
    message = getattr(error, "format_message", None)
    code = getattr(error, "exit_code", 1)
    if callable(message):
        text = str(message())
        # Replace typer's "unexpected extra argument" message, because it quotes the argument, which may be a password.
        if text.startswith("Got unexpected extra argument"):
            text = "too many arguments; see --help, and quote a value that has spaces"
        # When a command group is called without a subcommand, typer raises its help text as a multi-line error. Print
        # that text unchanged.
        if "\n" in text:
            sys.stderr.write(text + "\n")
        else:
            print_stderr(f"kingbus: {text}")
        return int(code)
    if os.environ.get("KINGBUS_TRACEBACK"):
        raise error
    print_stderr(f"kingbus: unexpected {type(error).__name__}: {error}")
    return ExitCode.FAILED


def main() -> None:
    """Run the command line and exit with its code. This is the entry point of the installed `kingbus` program."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Flush after each line, because otherwise the output of `kingbus events --follow` would be held back when it is
        # piped, and lines on stderr would overtake those on stdout.
        sys.stdout.reconfigure(line_buffering=True)
    resolver.install()
    code = run_cli_command()
    for trouble in resolver.troubles(lasting=SLOW_SECONDS):
        print_stderr(f"kingbus: on this machine, {trouble}; check the name servers")
    # Freeze all objects, so that the exit skips the slow garbage collection of all modules.
    gc.freeze()
    sys.exit(code)
