"""The basic types of the MySQL protocol: fixed and length-encoded integers and strings."""

from kingbus.mysql.protocol.errors import MalformedPacketError


class PayloadFieldReader:
    """Reads the integer and string fields of a MySQL packet payload in sequence.

    If the payload ends too early, the methods raise MalformedPacketError with the name passed as `field`.
    """

    __slots__ = ("_data", "_offset")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._offset = 0

    @property
    def remaining_byte_count(self) -> int:
        """The number of bytes that have not been read yet."""
        return len(self._data) - self._offset

    def read_bytes(self, count: int, field: str) -> bytes:
        """Read the next `count` bytes of the packet. Raises MalformedPacketError, naming `field`, if fewer bytes are
        left.
        """
        if count > self.remaining_byte_count:
            raise MalformedPacketError(
                f"the packet's field {field} needs {count} bytes, {self.remaining_byte_count} are left"
            )
        start = self._offset
        self._offset += count
        return self._data[start : self._offset]

    def read_remaining_bytes(self) -> bytes:
        """Read all remaining bytes, which may be none."""
        return self.read_bytes(self.remaining_byte_count, "rest")

    def read_uint(self, width: int, field: str) -> int:
        """Read a little-endian unsigned integer of `width` bytes."""
        return int.from_bytes(self.read_bytes(width, field), "little")

    def read_lenenc_int(self, field: str) -> int:
        """Read a length-encoded integer."""
        first = self.read_uint(1, field)
        if first < 0xFB:
            return first
        widths = {0xFC: 2, 0xFD: 3, 0xFE: 8}
        if first not in widths:
            raise MalformedPacketError(f"{field} begins with 0x{first:02x}, which is not a length")
        return self.read_uint(widths[first], field)

    def read_lenenc_bytes(self, field: str) -> bytes:
        """Read a string that is preceded by its length as a length-encoded integer."""
        return self.read_bytes(self.read_lenenc_int(field), field)

    def read_length_prefixed_bytes(self, field: str) -> bytes:
        """Read a string that is preceded by its length in one byte."""
        return self.read_bytes(self.read_uint(1, field), field)

    def read_nul_terminated_bytes(self, field: str) -> bytes:
        """Read a string up to the next NUL, and skip the NUL."""
        end = self._data.find(b"\0", self._offset)
        if end < 0:
            raise MalformedPacketError(f"the packet's field {field} has no closing NUL byte")
        value = self._data[self._offset : end]
        self._offset = end + 1
        return value

    def read_until_nul_or_end(self) -> bytes:
        """Read a string up to the next NUL, or up to the end if there is none."""
        end = self._data.find(b"\0", self._offset)
        if end >= 0:
            return self.read_nul_terminated_bytes("string")
        return self.read_remaining_bytes()


def encode_lenenc_int(value: int) -> bytes:
    """Encode an integer below 2**64 as a length-encoded integer."""
    assert 0 <= value < 1 << 64, value
    if value < 0xFB:
        return bytes((value,))
    if value < 1 << 16:
        return b"\xfc" + value.to_bytes(2, "little")
    if value < 1 << 24:
        return b"\xfd" + value.to_bytes(3, "little")
    return b"\xfe" + value.to_bytes(8, "little")


def encode_lenenc_bytes(value: bytes) -> bytes:
    """Encode a string that is preceded by its length as a length-encoded integer."""
    return encode_lenenc_int(len(value)) + value


def encode_length_prefixed_bytes(value: bytes) -> bytes:
    """Encode a string of at most 255 bytes that is preceded by its length in one byte."""
    assert len(value) <= 0xFF, "too long for its length byte"
    return bytes((len(value),)) + value


def encode_nul_terminated_bytes(value: bytes) -> bytes:
    """Encode a string and a terminating NUL."""
    assert b"\0" not in value, "a NUL inside would end the string early"
    return value + b"\0"
