"""`kingbus run`: runs this machine's node."""

import os
import socket
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import typer

from kingbus.cli.common.option_values import SERVER_URL_FORMAT_TEXT, parse_server_url, reject_password_in_user_name
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.config.file import load_config_or_print_problems
from kingbus.cli.source.options import parse_mode_option

DEFAULT_LISTEN_ADDRESS = "127.0.0.1:3390"


def run(
    config: Annotated[Path | None, typer.Option("--config", help="Configuration file.")] = None,
    source: Annotated[
        str | None, typer.Option("--source", help=f"Run without a configuration file: {SERVER_URL_FORMAT_TEXT}.")
    ] = None,
    data_dir: Annotated[Path | None, typer.Option("--data-dir", help="Data directory (with --source).")] = None,
    mode: Annotated[
        str | None,
        typer.Option(
            "--mode",
            help="With --source: gtid, or position for a source without GTIDs (default: as stored, at first gtid).",
        ),
    ] = None,
    listen: Annotated[
        str | None,
        typer.Option(
            "--listen",
            help=f"Where replicas connect, with --source (default: as stored, at first {DEFAULT_LISTEN_ADDRESS}).",
        ),
    ] = None,
    source_password_file: Annotated[
        Path | None,
        typer.Option("--source-password-file", help="File with the source's password (or KINGBUS_SOURCE_PASSWORD)."),
    ] = None,
    server_user: Annotated[
        str | None, typer.Option("--server-user", help="User for replicas; its password is KINGBUS_SERVER_PASSWORD.")
    ] = None,
    admin_url: Annotated[
        str | None,
        typer.Option("--admin-url", help="URL of the admin API, with --source (default: http://127.0.0.1:9595)."),
    ] = None,
    metrics_addr: Annotated[
        str | None,
        typer.Option(
            "--metrics-addr", help="Address of metrics and health checks, with --source (default: 127.0.0.1:2728)."
        ),
    ] = None,
    token_file: Annotated[
        Path | None,
        typer.Option("--token-file", help="File with the token that the admin API requires, with --source."),
    ] = None,
) -> None:
    """Run one node in the foreground until SIGTERM or SIGINT.

    With --source, what the command line names replaces the stored settings, and all others stay.
    """
    if (config is None) == (source is None):
        raise UsageError("give --config FILE, or --source URL with --data-dir DIR")
    if config is not None:
        alone = {
            "--data-dir": data_dir,
            "--mode": mode,
            "--listen": listen,
            "--server-user": server_user,
            "--source-password-file": source_password_file,
            "--admin-url": admin_url,
            "--metrics-addr": metrics_addr,
            "--token-file": token_file,
        }
        given = [name for name, value in alone.items() if value is not None]
        if given:
            raise UsageError(f"{', '.join(given)}: only with --source, not with --config")
        found = load_config_or_print_problems(config)
        from kingbus.daemon.startup.options import options_of

        options = options_of(found, file=config.absolute())
    else:
        assert source is not None
        settings = {
            "admin-url": admin_url,
            "metrics-addr": metrics_addr,
            "auth": {"token-file": str(token_file.absolute())} if token_file else None,
        }
        options = build_standalone_node_options(
            source, data_dir, listen, source_password_file, server_user, settings, mode=mode
        )
    from kingbus.daemon.process import main

    raise typer.Exit(main(options))


def build_standalone_node_options(
    source: str,
    data_dir: Path | None,
    listen: str | None,
    source_password_file: Path | None,
    server_user: str | None,
    settings: Mapping[str, object] | None = None,
    *,
    mode: str | None = None,
) -> Any:
    """Build the daemon options for a node that runs without a configuration file.

    `settings` are additional configuration keys. Raises UsageError or ConfigError.
    """
    if data_dir is None:
        raise UsageError("--data-dir is needed with --source")
    if not server_user or not os.environ.get("KINGBUS_SERVER_PASSWORD"):
        raise UsageError("--server-user and KINGBUS_SERVER_PASSWORD are both needed with --source")
    reject_password_in_user_name("--server-user", server_user, os.environ["KINGBUS_SERVER_PASSWORD"])
    scheme, user, address = parse_server_url(
        source, "--source", password="--source-password-file or KINGBUS_SOURCE_PASSWORD"
    )

    named_mode = {} if mode is None else {"mode": parse_mode_option(mode)}

    from kingbus.daemon import config
    from kingbus.daemon.startup.options import NO_PEER_URL, options_of

    password_file = str(source_password_file.absolute()) if source_password_file else None
    found = config.parse(
        {
            "name": socket.gethostname()[:64] or "kingbus",
            # Use a dummy peer URL. A standalone node has no Raft peers and never listens on this URL, but the
            # configuration requires a valid value.
            "peer-url": NO_PEER_URL,
            "data-dir": str(data_dir),
            "source": {
                "addr": address,
                "user": user,
                # Detect the flavor for mysql://, because people also write that scheme for MariaDB.
                "flavor": "mariadb" if scheme == "mariadb" else "auto",
                "password-file": password_file,
                **named_mode,
            },
            "server": {"addr": listen or DEFAULT_LISTEN_ADDRESS, "user": server_user},
            **(settings or {}),
        }
    )
    return replace(options_of(found, standalone=True), names_listen_address=bool(listen))
