"""Fetch the variables and build settings that a client needs from the cluster to read a stack's files."""

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.build_settings import BaseImages
from consensus.model.stack_build_settings import DeployedBuild, StackBuild
from hivemind.client.address import path_part
from hivemind.client.errors import ApiError
from hivemind.deploying.connection import Connection


class StackVariablesResponse(Struct, frozen=True):
    """The response of ``GET /stacks/NAME/variables``.

    `has_own_files` says whether the stack was deployed from the user's files rather than from a generated compose file.
    It is None if the cluster does not report this.
    """

    variables: dict[str, str] = {}
    base_images: BaseImages = BaseImages()
    has_own_files: bool | None = None
    unset_database_urls: tuple[str, ...] = ()
    build: StackBuild = StackBuild()
    build_secrets: dict[str, str] = {}
    deployed: DeployedBuild = DeployedBuild()


def fetch_stack_variables(connection: Connection, stack: str) -> StackVariablesResponse:
    """Fetch a stack's variables and build settings. Raises ClientError.

    The variables include those of the stack's added databases. Secret variables are returned as references.
    """
    try:
        answer = connection.ask(lambda client: client.get(f"/stacks/{path_part(stack)}/variables"))
    except ApiError as error:
        # Older nodes lack the route. The deploy itself reports an invalid name or a missing permission.
        if error.status in (400, 403, 404):
            return StackVariablesResponse()
        raise
    images = {"base_images": answer["all_base_images"]} if "all_base_images" in answer else {}
    inputs = msgspec.convert(answer | images, StackVariablesResponse)
    return replace(inputs, variables=answer.get("database_variables", {}) | inputs.variables)
