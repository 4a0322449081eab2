"""Interpolates a stack's stored compose files with both the old and the new stack variables.

The difference between the two results is then applied to the stack's specs, so that a changed variable takes effect
without a new deploy of the files.
"""

from collections.abc import Collection, Mapping
from functools import partial
from typing import Any

import msgspec
import trio
from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.model.secret_substitution import Variables
from api.deploy_engine.render.variables import ParsedStackFiles
from api.deploy_engine.settings.secret_variable_access import authorize_and_select_secret_values
from api.deploy_engine.settings.store import load_settings_for_next_deploy
from api.dispatch.call import Call
from api.formats.compose.files import ComposeFiles
from api.formats.compose.loader.built_images import GENERATED_MARKER, PUBLIC_PREFIXES, get_service_image_name
from api.formats.compose.secret_fields import select_exposed_secrets
from api.formats.compose.translation import list_existing_stack_objects, translate_stack
from consensus.model.database_variables import FALLBACK_PREFIX
from consensus.model.secret_references import describe_build_arg_leak, format_secret_exposure_warning, list_variables
lazy from api.formats.compose.server_side_parsing import read_project

BuildArguments = dict[str, dict[str, Any]]


class InterpolatedProject(Struct, frozen=True, kw_only=True):
    """The result of parsing and translating a stack's files with one set of `variables`.

    Attributes:
        document: the project, with each build replaced by its image name.
        arguments: the build arguments of each built service.
        revealed: the values of the secret variables that appear as plaintext in `objects`.
        interpreted: the secret variables whose actual values the loader needed, for example in a path or a build.
    """

    variables: Mapping[str, str]
    document: dict[str, Any]
    arguments: BuildArguments
    objects: DesiredObjects
    revealed: dict[str, str]
    interpreted: frozenset[str]


async def read_files(
    call: Call,
    stack: str,
    files: ComposeFiles,
    variables: Mapping[str, str],
    secret_variables: Variables,
    new_secrets: Collection[str] = (),
) -> InterpolatedProject:
    """Parse and translate a stack's files without building images.

    `new_secrets` names the secrets that the request creates. Like existing secrets, they need no source file. Raises
    InvalidRequest if the files are invalid, or cannot be read on this node.
    """
    state = call.state
    present = list_existing_stack_objects(state, stack)
    present = replace(present, images=(), builds={}, secrets={*present.secrets, *new_secrets})
    # These values are the same for every read, so fields that the loader fills from them change only at the next
    # deploy.
    known = load_settings_for_next_deploy(call, stack).referenced_secret_values
    read = await trio.to_thread.run_sync(
        partial(read_project, stack, files, present, stack_variables=variables, secret_values=known)
    )
    messages = {warning.rpartition(": ")[2] for warning in read.warnings}
    interpreted = frozenset(
        name for name in known if {format_secret_exposure_warning(name), describe_build_arg_leak(name)} & messages
    )
    document, arguments = read.compose, replace_builds_with_images(stack, read.compose, variables)
    values = authorize_and_select_secret_values(call, stack, document, secret_variables)
    objects = await trio.to_thread.run_sync(partial(translate_stack, state, document, stack, secret_values=values))
    revealed = select_exposed_secrets(objects, values)
    return InterpolatedProject(
        variables=variables,
        document=document,
        arguments=arguments,
        objects=objects,
        revealed=revealed,
        interpreted=interpreted,
    )


def replace_builds_with_images(stack: str, document: dict[str, Any], variables: Mapping[str, str]) -> BuildArguments:
    """Replace each build in `document` by the name of its image. Return the build arguments by service."""
    arguments: BuildArguments = {}
    for name, service in document["services"].items():
        if service.get("build"):
            service["image"] = get_service_image_name(stack, name, service)
            build = service.pop("build")
            arguments[name] = dict(build.get("args") or {})
            if build.get("dockerfile_inline", "").startswith(GENERATED_MARKER):
                # The next deploy generates the Dockerfile with these as arguments.
                arguments[name] |= {key: text for key, text in variables.items() if key.startswith(PUBLIC_PREFIXES)}
    return arguments


def compare_interpolations(original: InterpolatedProject, present: InterpolatedProject) -> ParsedStackFiles:
    """Compare two interpolations of a stack's files, and return the input for rendering its specs.

    The result also lists the changed variables that take effect only after a build or a deploy of the files.
    """
    old, new = original.variables, present.variables
    changed = sorted(name for name in {*old, *new} if old.get(name) != new.get(name))
    changed = [name.removeprefix(FALLBACK_PREFIX) for name in changed]
    before, after = (each.document["services"].keys() for each in (original, present))
    deferred: dict[str, str] = {}
    if before != after or original.objects.volumes != present.objects.volumes:
        chosen = [name for name in changed if name == "COMPOSE_PROFILES" and before != after]
        deferred |= dict.fromkeys(chosen or changed, "that changes the set of services or volumes")
    for service, arguments in present.arguments.items():
        earlier = original.arguments.get(service, arguments)
        keys = [key for key in {*earlier, *arguments} if earlier.get(key) != arguments.get(key)]
        texts = [str(each.get(key) or "") for each in (earlier, arguments) for key in keys]
        chosen = [
            name
            for name in changed
            if name in keys or any(each.get(name) and each[name] in text for each in (old, new) for text in texts)
        ]
        deferred |= dict.fromkeys((chosen or changed) if keys else (), f"that changes the build arguments of {service}")
    return ParsedStackFiles(
        original=original.objects,
        present=present.objects,
        deferred=deferred,
        in_builds=frozenset(list_variables(msgspec.json.encode(present.arguments).decode())),
        interpreted=original.interpreted,
        services=frozenset(name.lower() for name in before & after),
    )
