"""Parses the bodies of requests into models, and describes errors in a sentence."""

from typing import Any

from pydantic import BaseModel, ValidationError

from kingbus.admin.api.codes import UNKNOWN_FIELD
from kingbus.admin.api.errors import BadRequestError
from kingbus.base.inputs.reasons import describe_invalid_value


def validated[M: BaseModel](model: type[M], body: object) -> M:
    """Parse a request body into `model`. Raises BadRequestError, whose message quotes no values."""
    try:
        return model.model_validate({} if body is None else body)
    except ValidationError as error:
        raise build_invalid_request_error(error.errors(include_url=False)) from None


def build_invalid_request_error(details: Any) -> BadRequestError:
    """Build the refusal for Pydantic's errors. It has a code if the request has a field that this node lacks."""
    has_unknown_field = any(detail["type"] == "extra_forbidden" for detail in details)
    return BadRequestError(sentence(details), code=UNKNOWN_FIELD if has_unknown_field else "")


def sentence(details: Any) -> str:
    """Format Pydantic's errors as one sentence that names each field and reason, but never the value."""
    parts = []
    for detail in details:
        location = [str(part) for part in detail["loc"] if part not in {"body", "query"}]
        field = ".".join(location) or "the body"
        match detail["type"]:
            case "json_invalid":
                field, reason = "the body", "is not valid JSON"
            case "model_attributes_type" | "dict_type" | "model_type":
                reason = "must be a JSON object"
            case _:
                reason = describe_invalid_value(detail)
        # Leave out the field name for an error that concerns several fields, because its text already names them.
        together = detail["type"] == "value_error" and not location
        parts.append(reason if together else f"{field} {reason}")
    return "; ".join(parts)
