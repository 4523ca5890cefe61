"""The archive's part of `kingbus config check`. Every command imports this module, so its own imports come late."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from kingbus.base.errors import ConfigProblem
from kingbus.cli.common.outcomes import UsageError

if TYPE_CHECKING:
    from kingbus.daemon.config import Config
    from kingbus.daemon.config.credentials import Credentials

ARCHIVE_CHECK_SECONDS_MAX: Final = 10.0


def find_google_file_problems(config: Config, known: list[ConfigProblem]) -> Iterator[ConfigProblem]:
    """Let Google's SDK judge the file of credentials. A node starts despite a bad one, but archives nothing."""
    from kingbus.base.inputs.archive_locations import GCS

    if any(each.key in {"archive.to", "archive.credentials-file"} for each in known):
        return
    archive = config.archive
    if archive is None or archive.location.kind is not GCS or archive.credentials_file is None:
        return
    from kingbus.archive.errors import ArchiveStorageError
    from kingbus.archive.stores.gcs_login import check_credentials_file

    try:
        check_credentials_file(archive.credentials_file)
    except ArchiveStorageError as error:
        yield ConfigProblem(key="archive.credentials-file", message=error.explain())


def find_key_warnings(config: Config, credentials: Credentials) -> Iterator[str]:
    """Check that the configured encryption key matches the binlog archive, and yield a warning if the archive cannot be
    read. Raises UsageError if the key is wrong or missing.

    A bucket is contacted only if encryption is configured, so that `kingbus config check` otherwise works offline.
    """
    archive = config.archive
    if archive is None or (archive.location.directory is None and archive.encrypt is None):
        return
    from concurrent.futures import wait

    from kingbus.archive.errors import ArchiveEncryptionKeyError, ArchiveStorageError
    from kingbus.archive.node.wiring import create_archive_store
    from kingbus.base.background import run_in_daemon_thread
    from kingbus.daemon.startup.options import NodeOptions

    def check() -> None:
        create_archive_store(NodeOptions(config=config, credentials=credentials)).require_needed_encryption_keys()

    checked = run_in_daemon_thread(check)
    try:
        if not wait([checked], ARCHIVE_CHECK_SECONDS_MAX).done:
            raise ArchiveStorageError(f"{archive.to} does not answer")
        checked.result()
    except ArchiveEncryptionKeyError as error:
        raise UsageError(str(error)) from None
    except ArchiveStorageError as error:
        if archive.encrypt is not None:
            yield f"archive.encrypt.key-file: the key was not compared with the archive, which cannot be read: {error}"
