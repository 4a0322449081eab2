"""The API route that parses a ``.env`` file, so that clients do not need their own parser."""

from typing import Annotated

import trio
from msgspec import Meta, Struct

from api.compose_syntax.env_file import parse_standalone_env_file
from api.compose_syntax.errors import ComposeError
from api.dispatch.call import Call
from api.http.errors import InvalidRequest
from api.http.responses import Response
from api.resources.route import Route
from consensus.authorization.access import Access
from consensus.model.secret_and_config_versions import MAX_BYTES


class EnvFileBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A ``.env`` file to parse, in Docker Compose's syntax. References to the names in `keep` are not expanded."""

    text: Annotated[str, Meta(max_length=MAX_BYTES)]
    keep: Annotated[list[Annotated[str, Meta(max_length=512)]], Meta(max_length=1000)] = []


class ParsedVariablesAnswer(Struct, frozen=True):
    """The parsed variables, in file order.

    Attributes:
        warnings: one message for each line whose text was partly dropped.
        expand: the variables whose values refer to a name in `keep`. Set them with the `expand` option.
    """

    variables: dict[str, str]
    warnings: list[str]
    expand: list[str] = []


async def parse_variables(call: Call) -> Response:
    """Parse the text of a ``.env`` file. Nothing is stored."""
    body = await call.decode_body(EnvFileBody)
    try:
        parsed = await trio.to_thread.run_sync(parse_standalone_env_file, body.text, body.keep)
    except ComposeError as error:
        raise InvalidRequest(f"text: {error}") from None
    return Response(ParsedVariablesAnswer(*parsed))


ROUTES = (
    Route(
        method="POST",
        path="/variables/parse",
        access=Access.SELF,
        handler=parse_variables,
        body=EnvFileBody,
        answer=ParsedVariablesAnswer,
        batchable=False,
        replicated=False,
    ),
)
