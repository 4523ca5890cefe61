"""Decides which Azure storage account to use, and how to log in to it.

This module reads no file and contacts nothing. Its errors never quote the text that they refuse, which may be a secret.
"""

import re
from base64 import b64decode
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final
from urllib.parse import quote, unquote, urlsplit

from kingbus.archive.errors import ArchiveStorageError

_SIGNATURE_BYTES: Final = 32
_CONNECTION_STRING_PATTERN: Final = re.compile(r"(^|;)\s*(AccountName|AccountKey|BlobEndpoint)=", re.IGNORECASE)
_CONNECTION_STRING_VARIABLE: Final = "AZURE_STORAGE_CONNECTION_STRING"
_FILE: Final = "archive.credentials-file"


@dataclass(frozen=True, slots=True, kw_only=True)
class Login:
    """An account's address, with its key or a SAS. With neither, the machine's or pod's identity logs in."""

    url: str
    account: str
    key: str = field(default="", repr=False)
    sas: str = field(default="", repr=False)

    @property
    def sas_expiry(self) -> datetime | None:
        """The time at which the SAS expires; None if it does not say so."""
        try:
            expiry = datetime.fromisoformat(_sas_fields(self.sas).get("se", ""))
        except ValueError:
            return None
        return expiry.astimezone(UTC) if expiry.tzinfo else expiry.replace(tzinfo=UTC)


def choose_login(endpoint: str, file_text: str | None, environment: Mapping[str, str]) -> Login:
    """Choose the login from the credentials file, else from the variables. Raises ArchiveStorageError."""
    text = (file_text or "").strip()
    is_connection_string = bool(_CONNECTION_STRING_PATTERN.search(text))
    if is_connection_string:
        settings = _parse_connection_string(text, _FILE)
    else:
        settings = _parse_connection_string(
            environment.get(_CONNECTION_STRING_VARIABLE, ""), _CONNECTION_STRING_VARIABLE
        )
    key, sas = settings.get("accountkey"), settings.get("sharedaccesssignature")
    origin = _CONNECTION_STRING_VARIABLE if file_text is None else _FILE
    if file_text is not None:
        if not is_connection_string:
            key, sas = (None, text) if "&" in text else (text, None)
        if not key and not sas:
            raise ArchiveStorageError(
                f"{_FILE} holds no key and no SAS", hint="write a connection string, an account key or a SAS into it"
            )
    elif key is None and sas is None:
        key = environment.get("AZURE_STORAGE_KEY", "").strip() or None
        sas = environment.get("AZURE_STORAGE_SAS_TOKEN", "").strip() or None
        origin = "AZURE_STORAGE_KEY" if key else "AZURE_STORAGE_SAS_TOKEN"

    url, account = _locate_account(endpoint, settings, environment.get("AZURE_STORAGE_ACCOUNT", "").strip())
    if key is not None:
        # A file may be half written. An emulator's key may be shorter than Azure's, so only its end shows that.
        if not (_decoded_size(key) and (file_text is None or key.endswith("=") or f"{key};" in text)):
            raise ArchiveStorageError(
                f"{origin} holds no complete account key", hint="an account key has 88 characters and ends with =="
            )
        if not account:
            raise ArchiveStorageError("the account of the key is unknown", hint="set AZURE_STORAGE_ACCOUNT")
        return Login(url=url, account=account, key=key)
    if sas is not None:
        return Login(url=url, account=account, sas=_checked_sas(sas, origin))
    if urlsplit(url).scheme != "https":
        raise ArchiveStorageError(
            "there is no key and no SAS, and an identity logs in only over HTTPS",
            hint=f"set {_FILE}, or give archive.endpoint an https:// address",
        )
    return Login(url=url, account=account)


def _parse_connection_string(text: str, origin: str) -> dict[str, str]:
    """Return the settings of a connection string, by their names in lower case."""
    pairs = [each.partition("=") for each in text.split(";") if each.strip()]
    if not all(equals for _, equals, _ in pairs):
        raise ArchiveStorageError(
            f"{origin} holds no valid connection string", hint="its form is AccountName=NAME;AccountKey=KEY"
        )
    return {name.strip().lower(): value.strip() for name, _, value in pairs}


def _locate_account(endpoint: str, settings: Mapping[str, str], default_account: str) -> tuple[str, str]:
    """Return the account's address and its name, which is empty if nothing tells it."""
    account = settings.get("accountname") or default_account
    if account and not re.fullmatch(r"[a-z0-9]{3,24}", account):
        raise ArchiveStorageError(
            "the name of the storage account is not valid", hint="it has 3 to 24 digits and letters in lower case"
        )
    url = endpoint or settings.get("blobendpoint")
    if not url:
        if not account:
            raise ArchiveStorageError(
                "no storage account is named",
                hint="set archive.endpoint to https://ACCOUNT.blob.core.windows.net, or set AZURE_STORAGE_ACCOUNT",
            )
        scheme, suffix = settings.get("defaultendpointsprotocol", "https"), settings.get("endpointsuffix")
        url = f"{scheme}://{account}.blob.{'core.windows.net' if suffix is None else suffix}"
    found = re.fullmatch(
        r"https?://(?P<host>[\w.\-]+|\[[0-9a-f:]+\])(:\d{1,5})?(/(?P<path>[\w\-]*))?/?", url, re.IGNORECASE
    )
    if found is None:
        raise ArchiveStorageError(
            "the address of the storage account is not valid",
            hint="its form is https://ACCOUNT.blob.core.windows.net, without a container or a SAS",
        )
    label, _, domain = found["host"].lower().partition(".")
    if ".blob.core." in f".{domain}":
        if found["path"]:
            raise ArchiveStorageError(
                "the address of the storage account has a path", hint="name the container in archive.to only"
            )
        return url.rstrip("/"), account or label
    return url.rstrip("/"), account or found["path"] or ""


def _sas_fields(sas: str) -> dict[str, str]:
    # `parse_qs` would turn the plus signs of a signature that was pasted unescaped into spaces.
    pairs = (each.partition("=") for each in sas.removeprefix("?").split("&"))
    return {name: unquote(value) for name, _, value in pairs if name}


def _checked_sas(sas: str, origin: str) -> str:
    """Return a complete SAS as an escaped query."""
    fields = _sas_fields(sas)
    # A SAS has its permissions and its expiry either in itself or in the stored access policy that `si` names.
    has_terms = fields.get("si") or (fields.get("sp") and fields.get("se"))
    has_names = all(name.isascii() and name.isalnum() for name in fields)
    if not (has_names and has_terms and fields.get("sv") and _decoded_size(fields.get("sig", "")) == _SIGNATURE_BYTES):
        raise ArchiveStorageError(
            f"{origin} holds no complete SAS", hint="give the whole token, without the address before its question mark"
        )
    return "&".join(f"{name}={quote(value, safe='')}" for name, value in fields.items())


def _decoded_size(text: str) -> int:
    try:
        return len(b64decode(text, validate=True))
    except ValueError:
        return 0
