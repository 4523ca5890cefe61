"""Merges a partial update into the saved connection settings of the source server.

`apply_change_source_sql` handles CHANGE REPLICATION SOURCE TO, and `merge_source_change` handles the admin API and the
command line.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from pydantic import ValidationError

from kingbus.admin.api.errors import BadRequestError
from kingbus.admin.api.validation import build_invalid_request_error
from kingbus.admin.channels import models
from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.relay.source.session_plan import get_requested_mode

DEFAULT_MYSQL_PORT = 3306
"""The MySQL port that is assumed for the source if none was ever configured."""


def apply_change_source_sql(stored: SourceConfig | None, change: models.ChangeSource) -> models.StartSource:
    """Merge the options of a CHANGE REPLICATION SOURCE TO statement into the saved source settings, and return the
    complete settings. Raises BadRequestError if they are invalid.
    """
    before = stored if stored is not None else SourceConfig()
    with _convert_validation_errors():
        source = _validate_source_settings(
            before,
            mysql_addrs=_addresses_after_change(before, change),
            mysql_user=change.user if change.user is not None else before.user,
            mysql_password=change.password,
            semi_sync=before.semi_sync,
            syncer_id=before.server_id,
            syncer_uuid=before.server_uuid,
            start_from=before.start_from,
            flavor=before.flavor,
        )
        kept = {"mode": get_requested_mode(before), "compression": before.compression}
        return source.model_copy(update={**kept, "tls": _tls_settings_after_change(before, change)})


def merge_source_change(stored: SourceConfig | None, change: models.ChangeStoredSource) -> models.StartSource:
    """Fill in a partial update of the source's connection settings from the saved settings, and return a complete
    `StartSource` request.

    Only the fields that would otherwise fall back to a default are copied here. The other fields keep their values when
    the request is saved. Raises BadRequestError.
    """
    before = stored if stored is not None else SourceConfig()
    given = change.model_dump(exclude_unset=True, exclude={"tls", "channel"})
    kept: dict[str, Any] = {
        "mysql_user": before.user,
        "semi_sync": before.semi_sync,
        "syncer_id": before.server_id,
        "syncer_uuid": before.server_uuid,
        "compression": before.compression,
    }
    if not change.addresses:
        kept["mysql_addrs"] = list(before.addresses)
    with _convert_validation_errors():
        return _validate_source_settings(before, **(kept | given), tls=_merge_tls_settings(before, change.tls))


def _validate_source_settings(before: SourceConfig, **fields: object) -> models.StartSource:
    """Validate new source settings without checking the already saved host names again. A mistyped host that was saved
    earlier would otherwise block every further change.
    """
    return models.StartSource.model_validate(fields, context=tuple(before.addresses))


def _merge_tls_settings(before: SourceConfig, change: models.ChangedTls | None) -> models.SourceTls | None:
    if change is None and not before.HasField("tls"):
        return None
    given = change if change is not None else models.ChangedTls()
    mode = given.mode or before.tls.mode or "preferred"
    if given.mode is None and given.ca and not mode.startswith("verify"):
        # Verify the source's certificate, because naming a CA file implies that the file should be used.
        mode = "verify-ca"
    elif given.mode is None and given.cert and mode == "disabled":
        mode = "required"
    return models.SourceTls(
        mode=mode,
        ca=before.tls.ca if given.ca is None else given.ca,
        cert=before.tls.cert if given.cert is None else given.cert,
        key=before.tls.key if given.key is None else given.key,
    )


@contextmanager
def _convert_validation_errors() -> Iterator[None]:
    try:
        yield
    except ValidationError as error:
        raise build_invalid_request_error(error.errors(include_url=False)) from None


def _addresses_after_change(before: SourceConfig, change: models.ChangeSource) -> list[str]:
    if change.host is None and change.port is None:
        return list(before.addresses)
    first = before.addresses[0] if before.addresses else f":{DEFAULT_MYSQL_PORT}"
    host, _, port = first.rpartition(":")
    if change.host is not None:
        host = f"[{change.host}]" if ":" in change.host else change.host
    if not host:
        raise BadRequestError("no host is configured for the source yet, so SOURCE_HOST must be given")
    return [f"{host}:{change.port if change.port is not None else port}"]


def _tls_settings_after_change(before: SourceConfig, change: models.ChangeSource) -> models.SourceTls | None:
    stored = before.tls
    given = (change.ssl, change.ssl_verify, change.ssl_ca, change.ssl_cert, change.ssl_key)
    if all(each is None for each in given):
        if not before.HasField("tls"):
            return None
        return models.SourceTls(mode=stored.mode or "preferred", ca=stored.ca, cert=stored.cert, key=stored.key)
    ca = change.ssl_ca if change.ssl_ca is not None else stored.ca
    # The statement sets at least one TLS option. If SOURCE_SSL itself is omitted, use TLS unless the saved mode is
    # `disabled`.
    is_on = change.ssl if change.ssl is not None else stored.mode != "disabled"
    verifies = change.ssl_verify
    if verifies is None:
        verifies = stored.mode == "verify-identity"
    if not is_on:
        mode = "disabled"
    elif verifies:
        mode = "verify-identity"
    else:
        mode = "verify-ca" if ca else "required"
    return models.SourceTls(
        mode=mode,
        ca=ca,
        cert=change.ssl_cert if change.ssl_cert is not None else stored.cert,
        key=change.ssl_key if change.ssl_key is not None else stored.key,
    )
