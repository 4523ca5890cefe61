"""Turns the archive's options of `setup prepare`, and the usual variables of its store, into the nodes' settings.

A node's service has none of the operator's variables, so what they hold goes into the bundles as files.
"""

import os
from collections.abc import Mapping
from pathlib import Path

from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.stores.azure_login import choose_login
from kingbus.base.inputs.archive_locations import (
    AZURE,
    CREDENTIALS_FILE_BYTES_MAX,
    DIRECTORY,
    GCS,
    S3,
    ArchiveLocation,
    find_gcs_emulator,
    parse_endpoint,
)
from kingbus.base.inputs.text_files import TextFileError, read_normalized_text_file
from kingbus.cli.common.option_values import password
from kingbus.cli.common.outcomes import UsageError, as_usage_error
from kingbus.cli.common.trust import read_ca_certificates
from kingbus.daemon.config.credentials import S3_ACCESS_KEY_ENV_VARIABLE, S3_SECRET_KEY_ENV_VARIABLE
from kingbus.setup.folder import bundle
from kingbus.setup.folder.contents import Archive


def parse_archive(to: str | None, endpoint: str, region: str, ca: Path | None) -> Archive | None:
    """Check the options, and read the store's login. Raises UsageError."""
    with as_usage_error("--archive:"):
        location = None if to is None else ArchiveLocation.parse(to)
        if location and not location.text.isprintable():
            raise ValueError("the location has a character that cannot be printed")
    kind = location.kind if location else DIRECTORY
    if region and kind is not S3:
        raise UsageError("--archive-region needs --archive s3://BUCKET/PREFIX")
    if (endpoint or ca) and kind is DIRECTORY:
        raise UsageError("--archive-endpoint and --archive-ca need --archive with a store's URL")
    if location is None or kind is DIRECTORY:
        return Archive(to=location.text) if location else None
    implied, files = {S3: _read_s3_login, AZURE: _read_azure_login, GCS: _read_gcs_login}[kind](os.environ, endpoint)
    with as_usage_error("--archive-endpoint:"):
        endpoint = parse_endpoint(endpoint or implied, kind)
    if ca is not None:
        files[bundle.ARCHIVE_CA] = read_ca_certificates(ca, "--archive-ca")
    return Archive(to=location.text, endpoint=endpoint, region=region, files=files)


def _read_s3_login(_: Mapping[str, str], _endpoint: str) -> tuple[str, dict[str, str]]:
    variables = {
        bundle.ARCHIVE_ACCESS_KEY: S3_ACCESS_KEY_ENV_VARIABLE,
        bundle.ARCHIVE_SECRET_KEY: S3_SECRET_KEY_ENV_VARIABLE,
    }
    files = {path: key for path, name in variables.items() if (key := password(None, name))}
    if len(files) == 1:
        raise UsageError(f"set both {' and '.join(variables.values())}, or neither")
    return "", files


def _read_azure_login(variables: Mapping[str, str], endpoint: str) -> tuple[str, dict[str, str]]:
    """Return the account's endpoint, and the file of its login."""
    try:
        login = choose_login(endpoint, None, variables)
    except ArchiveStorageError as error:
        raise UsageError(f"--archive: {error.explain().replace('archive.endpoint', '--archive-endpoint')}") from None
    text = f"AccountName={login.account};AccountKey={login.key};" if login.key else login.sas
    return login.url, {bundle.ARCHIVE_CREDENTIALS: text} if text else {}


def _read_gcs_login(variables: Mapping[str, str], endpoint: str) -> tuple[str, dict[str, str]]:
    if emulator := find_gcs_emulator(endpoint, variables):
        return emulator, {}
    if not (path := variables.get("GOOGLE_APPLICATION_CREDENTIALS")):
        return "", {}
    with as_usage_error(f"GOOGLE_APPLICATION_CREDENTIALS: {path}:", TextFileError):
        return "", {bundle.ARCHIVE_CREDENTIALS: read_normalized_text_file(Path(path), CREDENTIALS_FILE_BYTES_MAX)}
