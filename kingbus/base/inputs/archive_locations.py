"""Parses an archive's location, and says what each kind of store needs."""

import importlib.util
import re
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self
from urllib.parse import unquote

from kingbus.base.texts import quote_shell_words

LOCATION_FORMS: Final = "s3://BUCKET/PREFIX, azure://CONTAINER/PREFIX or gs://BUCKET/PREFIX"
CREDENTIALS_FILE_BYTES_MAX: Final = 64 << 10


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreKind:
    """A kind of store. A directory has no `scheme`."""

    scheme: str = ""
    bucket_word: str = "bucket"
    bucket_pattern: str = "[^/]+"
    keys: tuple[str, ...] = ()
    """The keys of the section `archive` that say how to reach the store."""
    extra: str = ""
    modules: tuple[str, ...] = ()
    """What the `extra` installs."""

    def describe_missing_extra(self) -> str:
        """Return how to install the store's SDK, or "" if it is there. This does not import it."""
        if all(map(_is_installed, self.modules)):
            return ""
        command = quote_shell_words([sys.executable, "-m", "pip", "install", f"kingbus[{self.extra}]"])
        return f"{self.scheme}:// needs further packages: {command}"


DIRECTORY: Final = StoreKind()
S3: Final = StoreKind(scheme="s3", keys=("endpoint", "ca", "access-key-file", "secret-key-file"))
AZURE: Final = StoreKind(
    scheme="azure",
    bucket_word="container",
    bucket_pattern="[a-z0-9-]+",
    keys=("endpoint", "ca", "credentials-file"),
    extra="azure",
    modules=("azure.storage.blob", "azure.identity"),
)
GCS: Final = StoreKind(
    scheme="gs",
    bucket_pattern="[a-z0-9._-]+",
    keys=("endpoint", "ca", "credentials-file"),
    extra="gcs",
    modules=("google.cloud.storage",),
)
OBJECT_STORES: Final = (S3, AZURE, GCS)


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveLocation:
    """Either a `directory` on this machine, or a `bucket` with a `prefix`."""

    kind: StoreKind
    text: str
    bucket: str = ""
    prefix: str = ""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read an absolute path, `file:///PATH`, or a store's URL. Raises ValueError, without the text."""
        if text.lower().startswith("file:///"):
            text = unquote(text[len("file://") :])
        kind = find_kind(text)
        if kind is DIRECTORY:
            if "://" in text or not Path(text).is_absolute():
                raise ValueError(f"the archive location must be an absolute path, {LOCATION_FORMS}")
            return cls(kind=kind, text=text)
        if kind is not S3 and "?" in text:
            raise ValueError("the archive location takes no query; a SAS belongs into archive.credentials-file")
        bucket, _, prefix = text.partition("://")[2].partition("/")
        if not re.fullmatch(kind.bucket_pattern, bucket):
            word = kind.bucket_word
            fault = f"no valid {word}" if bucket else f"no {word}"
            raise ValueError(f"the archive's URL names {fault}: write {kind.scheme}://{word.upper()}/PREFIX")
        return cls(kind=kind, text=text, bucket=bucket, prefix=prefix)

    @property
    def directory(self) -> Path | None:
        return Path(self.text) if self.kind is DIRECTORY else None


def find_kind(text: str) -> StoreKind:
    """Return the kind of store that a text begins with. It need not be a valid location."""
    return next((each for each in OBJECT_STORES if text.startswith(f"{each.scheme}://")), DIRECTORY)


def parse_endpoint(text: str, kind: StoreKind) -> str:
    """Read the URL of a store's server. Only Azure's may have a path, which names the account."""
    if text and not re.fullmatch(r"https?://[^/@?#]+" + (r"(/\w+)?/?" if kind is AZURE else "/?"), text):
        account = ", with at most the account as its path" if kind is AZURE else ""
        raise ValueError(f"must be http://HOST:PORT or https://HOST:PORT{account}")
    return text.rstrip("/")


def find_gcs_emulator(endpoint: str, environment: Mapping[str, str]) -> str:
    """Return the URL of the emulator that Google's variable names, or "". A given `endpoint` overrides it."""
    host = "" if endpoint else environment.get("STORAGE_EMULATOR_HOST", "")
    return host if not host or "://" in host else f"http://{host}"


def _is_installed(module: str) -> bool:
    try:
        return importlib.util.find_spec(module) is not None
    except ImportError:
        return False
