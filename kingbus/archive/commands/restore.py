"""Implements `kingbus storage restore`, which rebuilds a node's data directory from the binlog archive, shows the
progress, and lists the operator's next steps.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from pydantic import ValidationError

from kingbus.base.errors import ConfigError
from kingbus.cli.common.outcomes import UsageError, as_usage_error
from kingbus.cli.common.output import print_stderr
from kingbus.cli.common.progress_bar import make_line_timer, show_progress_bar
from kingbus.cli.config.file import load_config_or_print_problems
from kingbus.cli.storage import next_steps
from kingbus.daemon.config import ArchiveSection, Config, installed


def restore_archive_to_data_dir(
    source: str, file: Path, data_dir: Path | None, *, first_file: str, last_file: str, takes_over: bool
) -> tuple[dict[str, Any], list[str], list[str]]:
    """Restore an archive into a data directory. Return a summary, warnings, and the steps left to the
    operator. Blocks.
    """
    from kingbus.admin.api.schema import time_text
    from kingbus.archive.files.backup_lists import PLACEHOLDER_BACKUP_NAME, UNKNOWN_BACKUPS_WARNING
    from kingbus.archive.restore.first_directory import plan_restore_from_archive
    from kingbus.daemon.startup.options import options_of
    from kingbus.daemon.trial import TRIAL_RESTORE_WARNING_TEXT, normalize_archive_location

    configured = load_config_or_print_problems(file)
    config = copy_config_with_archive_location(configured, source)
    if data_dir is not None:
        config = config.model_copy(update={"data_dir": data_dir})
    with as_usage_error(f"{file}:", ConfigError):
        options = options_of(config)
    found = plan_restore_from_archive(
        options, first=first_file, last=last_file, takes_over=takes_over, report=print_stderr
    )
    plan = found.plan
    done, is_line_due = 0, make_line_timer()
    try:
        with show_progress_bar(total=plan.total_bytes) as update:
            for count in found.write_steps:
                update(advance=count)
                done += count
                if is_line_due():
                    print_stderr(f"restored {done >> 20} of {plan.total_bytes >> 20} MiB")
    except KeyboardInterrupt:
        print_stderr("interrupted: repeat the command before you start the node")
        raise
    newest = found.newest_binlog_file
    summary = {
        "name": config.name,
        "data_dir": str(config.data_dir),
        "files": len(plan.files_to_restore),
        "first_file": plan.files_to_restore[0].row.served_name,
        "last_file": newest.row.served_name,
        "last_position": newest.row.end_position,
        "last_time": time_text(newest.row.last_time),
        "executed_gtid_set": str(newest.after),
        "files_only_in_archive": len(plan.files_left_in_archive),
        "backups": len(plan.registered_backups.keys() - {PLACEHOLDER_BACKUP_NAME}),
    }
    is_growing = newest.size > plan.files_to_restore[-1].size
    notes = [UNKNOWN_BACKUPS_WARNING] if PLACEHOLDER_BACKUP_NAME in plan.registered_backups else []
    if plan.filtered_replicas is None:
        notes.append(
            "the archive does not say whether any server has only some tables, from --tables or recover run --only: "
            "the cluster would accept such an incomplete server as the source, so never choose one"
        )
    has_same_archive = normalize_archive_location(configured.archive) == normalize_archive_location(config.archive)
    if not takes_over and not has_same_archive:
        notes.append(
            "unless archive.to names that archive (the one given with --from) at the node's "
            f"first start, {TRIAL_RESTORE_WARNING_TEXT}"
        )
    changes = _config_change_instructions(
        configured, config, left=len(plan.files_left_in_archive), is_growing=is_growing
    )
    last_source = plan.sources[newest.row.epoch].source_address
    continues_site = installed.is_from_bundle(file) and not is_growing and (takes_over or has_same_archive)
    if continues_site:
        left = next_steps.after_site_restore(config.name, last_source)
    elif config.apply_changes and config.source is not None:
        left = next_steps.after_described_restore(config.name)
    else:
        left = next_steps.after_restore(config, file, last_source)
    return summary, notes, [*changes, *_source_mismatch_instructions(config, last_source), *left]


def copy_config_with_archive_location(config: Config, source: str, *, option: str = "--from") -> Config:
    """Return a copy of the node configuration in which the binlog archive's location is `source`, a directory or a
    URL. The other archive settings are kept, but no endpoint or login for another kind of store.
    """
    place = source if "://" in source else str(Path(source).absolute())
    try:
        given = ArchiveSection.model_validate({"to": place})
    except ValidationError as error:
        reason = error.errors()[0]["msg"].removeprefix("Value error, ")
        raise UsageError(f"{option} {source.partition('?')[0]}: {reason}") from None
    archive, changes = config.archive or given, ["to"]
    if archive.location.kind is not given.location.kind:
        changes += ["endpoint", "ca", "credentials_file"]
    archive = archive.model_copy(update={name: getattr(given, name) for name in changes})
    return config.model_copy(update={"archive": archive})


def _config_change_instructions(configured: Config, config: Config, *, left: int, is_growing: bool) -> Iterator[str]:
    """After `kingbus storage restore`, yield instructions for the configuration changes that are needed before the node
    starts, such as a data-dir or archive.to that differs from the restore's options.
    """
    if config.data_dir != configured.data_dir:
        yield f"the configuration has data-dir {configured.data_dir}: change it before the start"
    assert config.archive is not None
    if configured.archive is None or configured.archive.to != config.archive.to:
        rest = f", and {left} older files are only served from there" if left else ""
        yield f"the configuration does not contain the archive {config.archive.to} in archive.to{rest}"
    if is_growing:
        yield (
            "another cluster still writes to this archive: change archive.to here, unless you stop "
            "the other cluster for good"
        )


def _source_mismatch_instructions(config: Config, last_source: str) -> Iterator[str]:
    """Yield an instruction for the operator if the configuration does not name the last source recorded in the archive,
    as happens after a failover.
    """
    if config.source and last_source and last_source not in map(str, config.source.addresses):
        yield (
            f"the archive ends with the source {last_source}, which the configuration does not "
            "name: put the present source there before the start"
        )
