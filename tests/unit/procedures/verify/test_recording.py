"""What `kingbus instance verify` says if the cluster does not store the comparison's result."""

import pytest

from kingbus.admin.api.client import AdminApiError
from kingbus.admin.api.codes import NO_SUCH_OPERATION, NO_SUCH_ROUTE
from kingbus.procedures.verify.runner import explain_unrecorded_result

NO_ROUTE = "no such route: /instances/verification"


@pytest.mark.parametrize(
    "error",
    [
        AdminApiError(NO_ROUTE, status=404, code=NO_SUCH_ROUTE),
        AdminApiError("the leader is too old", status=503, code=NO_SUCH_OPERATION),
    ],
)
def test_old_members_are_named_as_the_reason_for_an_unrecorded_result(error: AdminApiError) -> None:
    text = explain_unrecorded_result(error)
    assert "holds, but was not recorded" in text and "Upgrade all members first" in text
    assert "route" not in text


def test_another_refusal_is_quoted_and_not_blamed_on_the_members_version() -> None:
    text = explain_unrecorded_result(AdminApiError("no such channel", status=404))
    assert text == "the cluster could not record the result: no such channel"
