"""Structured logging: one `key=value` line per event, to stderr or to `log-dir/kingbus.log`.

`get_logger("transport")` returns a logger bound to its layer; callers bind `peer`, `term` and so on. Every line passes
`mask_secret_log_fields`, so a value whose name looks like a password is never logged, even by mistake. Loggers of
libraries are formatted in the same way.

Built on structlog's standard-library integration (https://www.structlog.org/en/stable/standard-library.html).
"""

import logging
import sys
import time
from collections.abc import MutableMapping
from logging.handlers import WatchedFileHandler
from pathlib import Path
from typing import Any, cast

import structlog

from kingbus.base.gtid_texts import shorten_gtid_sets
from kingbus.base.texts import escape_and_truncate

# These are the accepted values of the `log-level` setting. `fatal` exists for compatibility with configuration files of
# kingbus's earlier Go version.
LOG_LEVELS = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "fatal": logging.CRITICAL,
}
_SECRET_FIELD_NAME_WORDS = ("password", "passwd", "secret", "token", "private_key", "authorization")
SAME_MESSAGE_PER_MINUTE_MAX = 1000
"""The same log message is written at most this many times per minute. The limit is high enough to log every replica
when many reconnect after a failure.
"""
_REPEAT_WINDOW_SECONDS = 60.0
_TRACKED_MESSAGES_MAX = 1000
# Logged values are cut at this length, so that a long reply of a server cannot flood the log.
_LOG_VALUE_CHARACTERS_MAX = 8192

Logger = structlog.stdlib.BoundLogger


def get_logger(layer: str) -> Logger:
    """Return the structured logger for one part of kingbus, such as "transport". The logger may be used before
    `configure_logging` is called, even during import.
    """
    return cast("Logger", structlog.get_logger(f"kingbus.{layer}", layer=layer))


def mask_secret_log_fields(_logger: object, _method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Replace the value of each log field whose name suggests a secret, such as `password` or `token`, by `***`. This
    structlog processor also handles nested dicts.
    """
    for key, found in list(event.items()):
        if _is_secret_field(key):
            event[key] = "***"
        elif isinstance(found, dict):
            event[key] = mask_secret_log_fields(_logger, _method, dict(found))
    return event


def _is_secret_field(key: str) -> bool:
    name = str(key).lower().replace("-", "_")
    return any(word in name for word in _SECRET_FIELD_NAME_WORDS) and not name.endswith("_file")


def _truncate_long_values(_logger: object, _method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    for key, found in event.items():
        if isinstance(found, str):
            text = shorten_gtid_sets(found, whole="kingbus source status --json", keeps_commands=False)
            is_long = len(text) > _LOG_VALUE_CHARACTERS_MAX
            event[key] = f"{text[:_LOG_VALUE_CHARACTERS_MAX]}... ({len(text)} characters)" if is_long else text
    return event


class _RepeatedLogMessageLimiter:
    """A structlog processor that drops a log message once it exceeds `SAME_MESSAGE_PER_MINUTE_MAX`, so that
    reconnecting clients cannot fill the disk.

    The next occurrence that is logged has a `left_out` field with the number of dropped lines.
    """

    def __init__(self) -> None:
        self._said: dict[tuple[object, object], tuple[float, int]] = {}

    def __call__(self, _logger: object, _method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
        key, now = (event.get("layer"), event.get("event")), time.monotonic()
        since, count = self._said.get(key, (now, 0))
        if now - since >= _REPEAT_WINDOW_SECONDS:
            if count > SAME_MESSAGE_PER_MINUTE_MAX:
                event["left_out"] = count - SAME_MESSAGE_PER_MINUTE_MAX
            since, count = now, 0
        if len(self._said) >= _TRACKED_MESSAGES_MAX:
            self._said.clear()
        self._said[key] = since, count + 1
        if count >= SAME_MESSAGE_PER_MINUTE_MAX:
            raise structlog.DropEvent
        return event


def _escape_control_characters(
    _logger: object, _method: str, event: MutableMapping[str, Any]
) -> MutableMapping[str, Any]:
    """Escape control characters in the values of a log event, so that a terminal does not interpret them. Line feeds
    are kept, so that tracebacks stay readable.
    """
    for key, found in event.items():
        if found is None or isinstance(found, (bool, int, float)):
            continue
        text = str(found)
        if not text.isprintable():
            event[key] = escape_and_truncate(text, 10 * len(text), keep="\n")
    return event


_SHARED_LOG_PROCESSORS: list[structlog.typing.Processor] = [
    structlog.contextvars.merge_contextvars,
    structlog.stdlib.add_log_level,
    structlog.processors.TimeStamper(fmt="iso", utc=True),
    mask_secret_log_fields,
    _truncate_long_values,
    structlog.processors.format_exc_info,
    _escape_control_characters,
]


def _build_log_formatter() -> logging.Formatter:
    return structlog.stdlib.ProcessorFormatter(
        foreign_pre_chain=_SHARED_LOG_PROCESSORS,
        processors=[
            structlog.stdlib.ProcessorFormatter.remove_processors_meta,
            structlog.processors.LogfmtRenderer(key_order=["timestamp", "level", "layer", "event"], drop_missing=True),
        ],
    )


def configure_logging(*, level: str = "info", directory: Path | None = None) -> None:
    """Log to stderr, or to `directory/kingbus.log`, which is reopened after a rotation.

    `level` is one of `LOG_LEVELS`. Raises OSError if the file cannot be opened.
    """
    handler: logging.Handler
    if directory is None:
        handler = logging.StreamHandler(sys.stderr)
    else:
        directory.mkdir(parents=True, exist_ok=True)
        handler = WatchedFileHandler(directory / "kingbus.log", encoding="utf-8")
    handler.setFormatter(_build_log_formatter())
    root = logging.getLogger()
    for old in list(root.handlers):
        root.removeHandler(old)
        old.close()
    root.addHandler(handler)
    root.setLevel(LOG_LEVELS[level])
    # Write audit messages even if `log-level` is above info, because many audited actions are recorded nowhere else.
    logging.getLogger("kingbus.audit").setLevel(min(logging.INFO, LOG_LEVELS[level]))
    # Log only warnings and errors from httpx, httpcore and asyncio. At info level they log every request or connection,
    # which kingbus already logs itself.
    # At debug level, botocore logs the parts and the signature of each login token.
    for noisy in ("httpx", "httpcore", "asyncio", "botocore"):
        logging.getLogger(noisy).setLevel(max(logging.WARNING, LOG_LEVELS[level]))


def _configure_structlog() -> None:
    structlog.configure(
        processors=[
            structlog.stdlib.filter_by_level,
            _RepeatedLogMessageLimiter(),
            *_SHARED_LOG_PROCESSORS,
            structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
        ],
        logger_factory=structlog.stdlib.LoggerFactory(),
        wrapper_class=structlog.stdlib.BoundLogger,
        cache_logger_on_first_use=False,
    )


_configure_structlog()
