"""Decodes text from binlog events in the character set that belongs to a MySQL collation id.

The ids are those of MySQL 9.7 and MariaDB 10.11 (`information_schema.collations`).
"""

from typing import Final

from kingbus.mysql.protocol.constants import CHARSET_BINARY
from kingbus.mysql.protocol.result_charsets import CHARSET_BY_COLLATION

BINARY_COLLATION_ID: Final = CHARSET_BINARY

_CODEC_BY_COLLATION_ID: Final = {
    **{number: each.python_codec_name for number, each in CHARSET_BY_COLLATION.items() if number != CHARSET_BINARY},
    # The protocol's table lacks ascii and most collations of the Unicode character sets.
    **dict.fromkeys((11, 65), "ascii"),
    **dict.fromkeys((55, 90, *range(101, 152), 159), "utf-16-be"),  # MySQL's ucs2 and utf16
    62: "utf-16-le",
    **dict.fromkeys((61, *range(160, 184)), "utf-32-be"),
    **dict.fromkeys((33, 45, 46, 76, 83, *range(192, 248), *range(256, 512)), "utf-8"),
}
_MARIADB_COLLATION_CODECS: Final = {64: "utf-8", 96: "utf-8", 128: "utf-16-be", 160: "utf-16-be", 224: "utf-32-be"}
"""The Python codecs for MariaDB's collation ids 512 to 1023. These ids come in groups of 32 with one character set, and
the key is the group's first id minus 512.
"""
_UCA_1400_CODECS: Final = ("utf-8", "utf-8", "utf-16-be", "utf-16-be", "utf-32-be")
"""The Python codecs for MariaDB's UCA 14.0 collations, whose ids start at 2048. Each element covers 256 consecutive
ids.
"""
_UNDEFINED_IN_CP1252: Final = {0xDC00 + byte: byte for byte in (0x81, 0x8D, 0x8F, 0x90, 0x9D)}


def codec_for_collation(collation: int) -> str:
    """Return Python's codec for a collation's character set, or "" for binary and unknown ones."""
    if collation < 512:
        return _CODEC_BY_COLLATION_ID.get(collation, "")
    if collation < 1024:
        return _MARIADB_COLLATION_CODECS.get((collation - 512) & ~31, "")
    # MariaDB's NO PAD collations have the id of the padded collation plus 1024.
    if collation < 2048:
        return codec_for_collation(collation - 1024)
    group = (collation - 2048) >> 8
    return _UCA_1400_CODECS[group] if group < len(_UCA_1400_CODECS) else ""


def decode_in_collation_charset(data: bytes, collation: int) -> str | None:
    """Decode bytes in the character set of a MySQL collation id. Return None if the bytes are invalid in that character
    set, or if the collation is binary or unknown.
    """
    codec = codec_for_collation(collation)
    if not codec:
        return None
    try:
        # MySQL treats the five bytes that cp1252 leaves undefined as control characters.
        if codec == "cp1252":
            return data.decode(codec, "surrogateescape").translate(_UNDEFINED_IN_CP1252)
        return data.decode(codec)
    except UnicodeDecodeError:
        return None


def decode_for_display(data: bytes, collation: int) -> str:
    """Decode text for display, falling back to UTF-8 with replacement characters."""
    text = decode_in_collation_charset(data, collation)
    return data.decode(errors="replace") if text is None else text
