"""Log lines: shape, levels, and what never stands in them."""

import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from kingbus.base import log


@pytest.fixture
def log_file(tmp_path: Path) -> Iterator[Path]:
    root = logging.getLogger()
    handlers, level = list(root.handlers), root.level
    root.handlers = []
    yield tmp_path / "kingbus.log"
    for handler in root.handlers:
        handler.close()
    root.handlers = handlers
    root.setLevel(level)
    logging.getLogger("kingbus.audit").setLevel(logging.NOTSET)


def test_log_lines_use_key_value_format_and_hide_passwords(tmp_path: Path, log_file: Path) -> None:
    """Keys named like a password are masked, nested ones too; their neighbours are not."""
    log.configure_logging(level="info", directory=tmp_path)
    log.get_logger("test").info("source set", mysql_password="hunter2", config={"token": "hunter3"}, user="repl")

    line = log_file.read_text()
    assert "hunter" not in line
    assert "user=repl" in line
    assert 'event="source set"' in line
    assert "layer=test" in line
    assert line.count("\n") == 1


def test_log_messages_below_the_configured_level_are_dropped(tmp_path: Path, log_file: Path) -> None:
    """`warn` drops info and keeps warnings."""
    log.configure_logging(level="warn", directory=tmp_path)
    logger = log.get_logger("test")
    logger.info("quiet")
    logger.warning("loud")

    assert "quiet" not in log_file.read_text()
    assert "loud" in log_file.read_text()


def test_audit_lines_are_logged_at_every_log_level(tmp_path: Path, log_file: Path) -> None:
    """Those that are not replicated are nowhere else."""
    log.configure_logging(level="error", directory=tmp_path)
    log.get_logger("audit").info("change refused")

    assert "layer=audit" in log_file.read_text()


def test_exception_is_logged_on_a_single_line(tmp_path: Path, log_file: Path) -> None:
    """A traceback is escaped, so that one fact is one line."""
    log.configure_logging(level="info", directory=tmp_path)
    try:
        raise ValueError("boom")
    except ValueError:
        log.get_logger("test").exception("failed")

    assert log_file.read_text().count("\n") == 1
    assert "boom" in log_file.read_text()


def test_control_characters_are_escaped_in_log_lines(tmp_path: Path, log_file: Path) -> None:
    """Control characters of clients are shown, not done; also those of libraries' lines."""
    log.configure_logging(level="info", directory=tmp_path)
    log.get_logger("test").info("refused", user="\x1b[2J", reason=ValueError("\x1b]0;x\x07"))
    logging.getLogger("library").warning("odd: %s", "\x1b[1m\u202e")
    text = log_file.read_text()
    assert text.count("\n") == 2
    assert text.replace("\n", "").isprintable()
    assert "[2J" in text


def test_repeated_log_messages_are_rate_limited_per_minute(
    tmp_path: Path, log_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And counted; other lines come as ever."""
    now = 0.0
    monkeypatch.setattr(log.time, "monotonic", lambda: now)
    log.configure_logging(level="info", directory=tmp_path)
    logger = log.get_logger("test")
    for number in range(log.SAME_MESSAGE_PER_MINUTE_MAX + 5):
        logger.info("refused again", number=number)
    logger.info("something else")
    assert log_file.read_text().count("refused again") == log.SAME_MESSAGE_PER_MINUTE_MAX
    assert "something else" in log_file.read_text()
    now = 61.0
    logger.info("refused again", number=-1)
    assert "number=-1 left_out=5" in log_file.read_text()


def test_a_long_gtid_set_is_shortened(tmp_path: Path, log_file: Path) -> None:
    log.configure_logging(directory=tmp_path)
    log.get_logger("test").info("pulling", gtids=",".join(f"{each}-1-7" for each in range(3000)))
    assert 'gtids="0-1-7,1-1-7,' in log_file.read_text()
    assert len(log_file.read_text()) < 400
