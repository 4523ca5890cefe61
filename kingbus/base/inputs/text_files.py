"""Reads small text files that users create, such as configuration, password, token and key files, tolerating the
byte order marks and line endings of different editors.
"""

import io
import os
from pathlib import Path
from typing import Final

from kingbus.base.errors import KingbusError

NOT_UTF_8_MESSAGE: Final = "is not text in UTF-8; save the file in that encoding"


class TextFileError(KingbusError):
    """A configuration or secret file is missing, unreadable, too large or not text. The message gives only the reason,
    so the caller must add the file's name.
    """


def read_normalized_text_file(path: Path, bytes_max: int) -> str:
    """Read a file in UTF-8, dropping a byte order mark and turning all line ends into line feeds. Raises
    TextFileError.
    """
    return decode_text(read_small_file(path, bytes_max))


def read_small_file(path: Path, bytes_max: int) -> bytes:
    """Read a file, which may be a pipe. Raises TextFileError."""
    try:
        with path.open("rb") as file:
            raw = file.read(bytes_max + 1)
    except OSError as error:
        raise TextFileError(os.strerror(error.errno or 0)) from error
    except ValueError:
        raise TextFileError("no file can have this name, as the path has an invalid character") from None
    if len(raw) > bytes_max:
        raise TextFileError(
            f"is larger than {bytes_max} bytes, too large for a configuration or secret; is it the right file?"
        )
    return raw


def decode_text(raw: bytes, errors: str = "strict") -> str:
    """Decode the content of a file as `read_normalized_text_file` does. Raises TextFileError."""
    try:
        text = io.TextIOWrapper(io.BytesIO(raw), encoding="utf-8-sig", errors=errors).read()
    except UnicodeDecodeError:
        raise TextFileError(NOT_UTF_8_MESSAGE) from None
    if "\0" in text:
        raise TextFileError(NOT_UTF_8_MESSAGE)
    return text
