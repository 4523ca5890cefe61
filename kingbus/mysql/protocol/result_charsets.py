"""The character sets in which a client sends statements and names, and gets results."""

import codecs
from dataclasses import dataclass
from typing import Final

from kingbus.mysql.protocol.constants import CHARSET_BINARY, CHARSET_UTF8MB4

_LATIN1_CODEC: Final = "cp1252"
_LATIN1_CHARACTERS: Final = "".join(bytes((byte,)).decode(_LATIN1_CODEC, "ignore") or chr(byte) for byte in range(256))
"""MySQL's latin1 is cp1252, with control characters for the five bytes that cp1252 leaves undefined."""
_LATIN1_BYTES: Final = codecs.charmap_build(_LATIN1_CHARACTERS)


@dataclass(frozen=True, slots=True)
class Charset:
    """A MySQL character set and its Python codec.

    `default_collation_id` is the id of its default collation, and `bytes_per_char_max` the most bytes per character.
    """

    name: str
    default_collation_id: int
    bytes_per_char_max: int
    python_codec_name: str
    other_collation_ids: tuple[int, ...] = ()

    def encode(self, text: str) -> bytes:
        """Encode text, with a question mark for each character that the set lacks."""
        if self.python_codec_name == _LATIN1_CODEC:
            return codecs.charmap_encode(text, "replace", _LATIN1_BYTES)[0]
        return text.encode(self.python_codec_name, "replace")

    def decode(self, data: bytes) -> str:
        """Decode text, with a replacement character for what is invalid."""
        if self.python_codec_name == _LATIN1_CODEC:
            return data.decode("latin-1") if data.isascii() else data.decode("latin-1").translate(_LATIN1_CHARACTERS)
        return data.decode(self.python_codec_name, "replace")

    def convert_to_utf8(self, data: bytes) -> bytes | None:
        """Return text as UTF-8, or None if it needs no conversion, or if `convert_from_utf8` would not restore it."""
        if self.python_codec_name == UTF8.python_codec_name or data.isascii():
            return None
        text = self.decode(data)
        return text.encode() if self.encode(text) == data else None

    def convert_from_utf8(self, data: bytes) -> bytes:
        return self.encode(UTF8.decode(data))


UTF8: Final = Charset("utf8mb4", CHARSET_UTF8MB4, 4, "utf-8")
_ASCII_BASED_CHARSETS: Final = (
    Charset("big5", 1, 2, "big5", (84,)),
    Charset("binary", CHARSET_BINARY, 1, "utf-8"),
    Charset("cp1250", 26, 1, "cp1250", (34, 44, 66, 99)),
    Charset("cp1251", 51, 1, "cp1251", (14, 23, 50, 52)),
    Charset("cp1256", 57, 1, "cp1256", (67,)),
    Charset("cp1257", 59, 1, "cp1257", (29, 58)),
    Charset("cp850", 4, 1, "cp850", (80,)),
    Charset("cp852", 40, 1, "cp852", (81,)),
    Charset("cp866", 36, 1, "cp866", (68,)),
    Charset("cp932", 95, 2, "cp932", (96,)),
    Charset("eucjpms", 97, 3, "euc_jp", (98,)),
    Charset("euckr", 19, 2, "cp949", (85,)),
    Charset("gb18030", 248, 4, "gb18030", (249, 250)),
    Charset("gb2312", 24, 2, "gb2312", (86,)),
    Charset("gbk", 28, 2, "gbk", (87,)),
    Charset("greek", 25, 1, "iso8859_7", (70,)),
    Charset("hebrew", 16, 1, "iso8859_8", (71,)),
    Charset("hp8", 6, 1, "hp_roman8", (72,)),
    Charset("koi8r", 7, 1, "koi8_r", (74,)),
    Charset("koi8u", 22, 1, "koi8_u", (75,)),
    Charset("latin1", 8, 1, _LATIN1_CODEC, (5, 15, 31, 47, 48, 49, 94)),
    Charset("latin2", 9, 1, "iso8859_2", (2, 21, 27, 77)),
    Charset("latin5", 30, 1, "iso8859_9", (78,)),
    Charset("latin7", 41, 1, "iso8859_13", (20, 42, 79)),
    Charset("macce", 38, 1, "mac_latin2", (43,)),
    Charset("macroman", 39, 1, "mac_roman", (53,)),
    Charset("sjis", 13, 2, "shift_jis", (88,)),
    Charset("tis620", 18, 1, "tis_620", (89,)),
    Charset("ujis", 12, 3, "euc_jp", (91,)),
)
WIDE_CHARSETS: Final = (
    Charset("utf32", 60, 4, "utf-32-be"),
    Charset("utf16", 54, 4, "utf-16-be"),
    Charset("utf16le", 56, 4, "utf-16-le"),
    Charset("ucs2", 35, 2, "utf-16-be"),
)
"""The MySQL character sets in which even ASCII characters take several bytes. MySQL allows them for results, but not
for the text of statements.
"""
_SUPPORTED_CHARSETS: Final = (UTF8, *_ASCII_BASED_CHARSETS, *WIDE_CHARSETS)
CHARSET_BY_NAME: Final = {each.name: each for each in _SUPPORTED_CHARSETS}
CHARSET_BY_COLLATION: Final = {
    number: each for each in _SUPPORTED_CHARSETS for number in (each.default_collation_id, *each.other_collation_ids)
}
_CHARSET_NAMES_ANSWERED_IN_UTF8: Final = "armscii8 ascii dec8 geostd8 keybcs2 swe7 utf8 utf8mb3"
"""The MySQL character sets that are part of UTF-8, or that Python lacks. Their clients are read and answered in UTF-8,
and the column definitions declare that.
"""
ACCEPTED_CHARSET_NAMES: Final = frozenset((*CHARSET_BY_NAME, *_CHARSET_NAMES_ANSWERED_IN_UTF8.split()))
COLUMN_CATALOG_NAME: Final = "def"
"""The catalog name, which is the first field of every MySQL column definition and is always "def".
Servers encode it in `character_set_results`, like other text.
"""
CHARSET_BY_ENCODED_CATALOG_NAME: Final = {each.encode(COLUMN_CATALOG_NAME): each for each in reversed(WIDE_CHARSETS)}


def charset_of_collation(collation: int) -> Charset:
    """Return the character set of a client that logs in with this collation id."""
    charset = CHARSET_BY_COLLATION.get(collation, UTF8)
    return UTF8 if charset in WIDE_CHARSETS else charset
