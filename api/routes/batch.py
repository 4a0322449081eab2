"""The API route ``POST /batch``, which runs several operations in one request."""

from typing import Annotated

from msgspec import Meta, Struct

from api.auth.rate_limits import Use, raise_if_rate_limited
from api.dispatch.batch import Operation, Result, run, run_atomically
from api.dispatch.call import MAX_OPERATIONS, Call
from api.http.responses import Response
from api.resources.route import Route
from consensus.authorization.access import Access


class BatchBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A batch of operations. With `atomic`, all must be writes, and if one fails, none is applied."""

    operations: Annotated[list[Operation], Meta(min_length=1, max_length=MAX_OPERATIONS)]
    atomic: bool = False


class BatchAnswer(Struct, frozen=True):
    """The results of a batch, in the order of its operations."""

    results: list[Result]


async def batch(call: Call) -> Response:
    """Run several operations in one request.

    With `atomic`, which allows only writes, either all or none are applied.
    """
    body = await call.decode_body(BatchBody)
    limits = call.services.limits
    reads = sum(each.method == "GET" for each in body.operations)
    costs: dict[Use, int] = {"reads": reads, "writes": len(body.operations) - reads}
    for use, cost in costs.items():
        raise_if_rate_limited(limits.charge_identity(call.identity, use, call.now_s, cost=cost), use, "user or API key")
    results = await (run_atomically if body.atomic else run)(call, body.operations)
    return Response(BatchAnswer(results))


ROUTES = (
    Route(
        method="POST",
        path="/batch",
        access=Access.SELF,
        handler=batch,
        body=BatchBody,
        answer=BatchAnswer,
        counted=False,
        batchable=False,
        replicated=False,
    ),
)
