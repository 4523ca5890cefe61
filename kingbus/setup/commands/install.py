"""Defines `kingbus setup install`, which installs a bundle on this machine."""

import os
import sys
from concurrent.futures import wait
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from kingbus.base.background import run_in_daemon_thread
from kingbus.base.errors import ConfigError
from kingbus.base.files import path_exists
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import print_stderr, print_stdout

if TYPE_CHECKING:
    from kingbus.daemon.config import Config
    from kingbus.setup.folder.bundle import Bundle
    from kingbus.setup.install.installation import Installation
    from kingbus.setup.install.own_node import OwnNode

_BUCKET_SECONDS_MAX: Final = 30


def install(
    bundle: Annotated[Path | None, typer.Argument(help="This machine's bundle. The default is standard input.")] = None,
    no_guard: Annotated[bool, typer.Option("--no-guard", help="Install neither the guard nor its secrets.")] = False,
    guard: Annotated[bool, typer.Option("--guard", help="Add the guard after an earlier --no-guard.")] = False,
    root: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR",
            help="Only write the files below this folder, and print the commands that start them. "
            "This needs neither root nor systemd.",
        ),
    ] = None,
) -> None:
    """Install and start this machine's node and guard under systemd.

    The command first checks the configuration, the ports and the archive. It refuses the bundle of another machine, and
    a machine with another cluster's data.

    A repetition delivers a newer bundle's secrets and the units of this release, and keeps your own settings. It
    restarts the node only if that runs something outdated and the cluster can spare it, and returns once the node has
    caught up.
    """
    from kingbus.setup.folder import folder_files
    from kingbus.setup.folder.bundle import NODE_CONFIG, RELAY_ONLY
    from kingbus.setup.folder.site import SetupError
    from kingbus.setup.install import checks, machine, own_node, services
    from kingbus.setup.install.installation import Installation, Rollout

    if guard and no_guard:
        raise UsageError("give either --guard or --no-guard")
    top = (root or Path("/")).resolve()
    try:
        given = _read_bundle(bundle)
        if root is None:
            machine.require_systemd(with_guard=False)
        with ExitStack() as stack:
            stack.enter_context(folder_files.using((top / NODE_CONFIG).parent))
            installation = Installation(
                given,
                root=top,
                user=None if root else machine.User.find_or_choose(),
                with_guard=guard if guard or no_guard else None,
            )
            has_guard = services.GUARD in installation.services()
            if root is None and has_guard:
                machine.require_systemd(with_guard=True)
            config, warnings = _check(installation, asks_bucket=root is None)
            node = installation.connect(stack)
            is_joining = config.initial_cluster_state == "existing"
            is_removed = own_node.is_marked_removed(config.data_dir) or (is_joining and node.was_removed())
            if is_removed and not is_joining:
                raise SetupError(
                    f"the node on {given.host} was removed from the cluster, and this bundle is older than that",
                    hint=f"nothing was changed. For a new bundle, run `kingbus setup update` with --add {given.host}, "
                    "or with --add-node if the machine has no database",
                )
            rollout = Rollout(installation, node, print_stdout)
            if root is None:
                rollout.prepare(is_removed=is_removed)
            else:
                warnings += _advise_restarts(installation, node)
            if is_removed:
                aside = own_node.set_aside(config.data_dir)
                warnings.append(f"the removed member's data is now in {aside}; delete it if you do not need it")
            for warning in warnings:
                print_stderr(f"kingbus: warning: {warning}")
            installation.write()
            # No commit waits for a site that is only a relay.
            if RELAY_ONLY not in given.files:
                for warning in checks.list_database_warnings(top, node.list_guarded_servers()):
                    print_stderr(f"kingbus: warning: {warning}")
            if root is not None:
                title = f"# The files of {given.host} are written. Each command runs until you stop it:"
                print_stdout(title, *installation.commands())
                return
            was_member = node.identity is not None
            trouble = rollout.finish()
    except OSError as error:
        place = f"{error.filename}: " if error.filename else ""
        raise SetupError(f"cannot install: {place}{error.strerror}") from None
    print_stdout(f"{'the node and the guard run' if has_guard else 'the node runs'} on {given.host}")
    if trouble:
        print_stderr(f"kingbus: warning: the node is not ready: {trouble}")
    elif was_member:
        print_stdout("the node has caught up")
    if is_joining and node.identity is None:
        print_stdout("the node waits to be added")
    if not was_member:
        print_stdout("when all bundles are installed, go on with `kingbus setup apply`")


def _check(installation: Installation, *, asks_bucket: bool) -> tuple[Config, list[str]]:
    """Refuse a node that could not start. Return its configuration, and the warnings."""
    from kingbus.cli.config.file import find_machine_specific_warnings, find_startup_problems

    installation.check()
    with installation.trial_config() as config:
        if problems := list(find_startup_problems(config)):
            raise ConfigError(problems)
        if asks_bucket:
            require_usable_bucket(config)
        return config, [*installation.warnings, *find_machine_specific_warnings(config)]


def _advise_restarts(installation: Installation, node: OwnNode) -> list[str]:
    from kingbus.setup.install.services import GUARD, NODE

    advice = []
    if node.identity is None:
        if installation.is_outdated(NODE) or installation.changes_node_files():
            advice.append("if the node is running, restart it")
    elif installation.is_outdated(NODE):
        advice.append("if the node is running, restart it when `kingbus cluster upgrade-check` agrees")
    if GUARD in installation.services() and installation.is_outdated(GUARD):
        advice.append("if the guard is running, restart it")
    return advice


def _read_bundle(path: Path | None) -> Bundle:
    from kingbus.setup.folder.bundle import Bundle
    from kingbus.setup.folder.site import SetupError

    if path is not None and str(path) != "-":
        if not path_exists(path):
            raise SetupError(
                f"there is no {path} on this machine", hint="to send a bundle over ssh, put < before its name"
            )
        with path.open("rb") as file:
            return Bundle.read(file, what=str(path))
    if sys.stdin.isatty():
        raise UsageError("name this machine's bundle, or send it to standard input")
    return Bundle.read(sys.stdin.buffer, what="standard input")


def require_usable_bucket(config: Config) -> None:
    """Raise SetupError if the archive is a bucket that the node could not list, or not write to."""
    if config.archive is None or config.archive.location.directory is not None:
        return
    from kingbus.archive.errors import ArchiveStorageError
    from kingbus.archive.node.wiring import create_archive_store
    from kingbus.archive.store import write_test_object
    from kingbus.daemon.config.credentials import read_credentials
    from kingbus.daemon.startup.options import NodeOptions
    from kingbus.setup.folder.site import SetupError

    options = NodeOptions(config=config, credentials=read_credentials(config, os.environ)[0])

    def use_bucket() -> None:
        verb = "read"
        try:
            store = create_archive_store(options).unencrypted
            store.names("open/")
            verb = "write to"
            write_test_object(store)
        except ArchiveStorageError as error:
            raise SetupError(f"this machine cannot {verb} the archive: {error.explain()}") from None

    used = run_in_daemon_thread(use_bucket)
    if not wait([used], _BUCKET_SECONDS_MAX).done:
        raise SetupError(f"the archive {config.archive.to} does not answer")
    used.result()
