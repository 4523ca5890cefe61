"""Which request bodies are refused as not portable."""

import pytest

from kingbus.base.inputs.portable_json import DEPTH_MAX, fault_of_body


@pytest.mark.parametrize(
    ("body", "fault"),
    [
        (b'{"a": ["b", 1, 2.5, null]}', ""),
        (rb'{"a": ["\ud800"]}', "surrogate"),
        (b'{"\xed\xa0\x80": 1}', "surrogate"),
        (r'["\ud800"]'.encode("utf-16-le"), "surrogate"),
        (b'{"a": [1e999]}', "not finite"),
        (b"[" * DEPTH_MAX + b"]" * DEPTH_MAX, ""),
        (b"[" * DEPTH_MAX + b'"a"' + b"]" * DEPTH_MAX, "too deeply"),
    ],
)
def test_a_fault_is_found_in_any_encoding(body: bytes, fault: str) -> None:
    found = fault_of_body(body)
    assert fault in found if fault else not found
