"""Tell the CLI user about cluster operations that are queued behind another operation."""

from collections.abc import Awaitable, Callable
from typing import Any

lazy import trio

from hivemind.client.errors import ApiError, ClientError
from hivemind.terminal.control_escaping import escape_control_sequences
from hivemind.terminal.notes_and_exit_codes import print_note
lazy from hivemind.cli.connection.session import Session
lazy from hivemind.client._async.requests import AsyncRequests

_MAX_SHOWN = 5
_POLL_S = 2.0


async def _fetch_waiting_operations(client: AsyncRequests, **filters: str) -> list[dict[str, Any]]:
    """Fetch the waiting operations. Return an empty list if permission is denied or the node is too old."""
    try:
        return list((await client.get("/operations", status="waiting", limit=1000, **filters))["operations"])
    except ApiError as error:
        if error.status not in (401, 403, 404):
            raise
        return []


async def describe_waiting_operations(client: AsyncRequests, namespace: str | None = None) -> list[str]:
    """Return messages that describe the waiting operations in `namespace`, or in all namespaces by default."""
    rows = await (
        _fetch_waiting_operations(client)
        if namespace is None
        else _fetch_waiting_operations(client, namespace=namespace)
    )
    lines = [f"{row['namespace']}: " * (namespace is None and bool(row["namespace"])) + row["message"] for row in rows]
    more = len(lines) - _MAX_SHOWN
    return [
        *map(escape_control_sequences, lines[:_MAX_SHOWN]),
        *[f"and {more} more operations are waiting"] * (more > 0),
    ]


def run_request_showing_blockers[T](session: Session, name: str, work: Callable[[AsyncRequests], Awaitable[T]]) -> T:
    """Run a slow request on the object `name`, and return its result.

    While the request is queued behind other operations, print what it is waiting for.
    """
    return session.run(lambda client: await_request_showing_blockers(client, name, work))


async def await_request_showing_blockers[T](
    client: AsyncRequests, name: str, work: Callable[[AsyncRequests], Awaitable[T]]
) -> T:
    """Await `work` while printing what it is queued behind.

    This is the async form of `run_request_showing_blockers`.
    """

    async def report() -> None:
        printed, bare = set[str](), name.rpartition("/")[2]
        while True:
            await trio.sleep(_POLL_S)
            try:
                rows = await _fetch_waiting_operations(client)
            except ClientError:
                # If the cluster is unreachable, the main request reports that.
                continue
            for message in sorted({row["message"] for row in rows if bare in row["title"].split()} - printed):
                printed.add(message)
                print_note(escape_control_sequences(message))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(report)
        try:
            return await work(client)
        except Exception as error:
            # Re-raise outside the nursery, which would wrap the error in an ExceptionGroup.
            failure = error
        finally:
            nursery.cancel_scope.cancel()
    raise failure
