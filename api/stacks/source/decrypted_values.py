"""Keeps values that the client decrypted out of a stack's stored and exported compose files.

The files contain references instead, and the values are restored when such files are deployed again.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from api.deploy_engine.model.decrypted import NAME_PREFIX, DecryptedValue, assign_variable_names
from api.dispatch.call import Call
from api.formats.compose.files import ComposeFiles
from api.stacks.source.stored_files import FilesWithDecryptedValues, load_decrypted_values
from consensus.authorization.access import VIEW_ENV
from consensus.log.feature_levels import DECRYPTED_VALUES
from consensus.model.secret_references import PREFIX

_ASSIGNMENT = re.compile(
    r"""^([ \t]*(?:export[ \t]+)?([\w.\[\]-]+)[ \t]*[=:])(?:[ \t]*(["'])(?:(?!\3)[^\\]|\\[\s\S])*\3(?=\s|\Z))?.*""",
    re.MULTILINE,
)
"""Matches a variable assignment in an env file. A quoted value may span lines."""


async def extract_decrypted_values(
    call: Call, stack: str, compose: Mapping[str, Any], source: ComposeFiles | None, given: Sequence[DecryptedValue]
) -> tuple[dict[str, str], ComposeFiles | None]:
    """Return a deploy's decrypted variables, and the files to store, with references in place of those values.

    Raises ApiError.
    """
    variables = assign_variable_names(given)
    if not variables and f"$({PREFIX}{NAME_PREFIX}".encode() in msgspec.json.encode([compose, source]):
        call.identity.authorise_in_namespace(VIEW_ENV, stack)
        variables = await load_decrypted_values(call, stack)
    if source is None or not variables or call.state.feature_level < DECRYPTED_VALUES:
        return variables, source
    return variables, FilesWithDecryptedValues(
        **asdict(_replace_values_with_references(source, given, variables)), decrypted=variables
    )


def _replace_values_with_references(
    source: ComposeFiles, given: Sequence[DecryptedValue], variables: Mapping[str, str]
) -> ComposeFiles:
    references = {value: f"$({PREFIX}{name})" for name, value in variables.items()}
    hidden = [each for each in given if not each.keep_in_file and each.value in references]
    by_file: dict[str, dict[str, str]] = {}
    for each in hidden:
        by_file.setdefault(each.file, {})[each.name] = references[each.value]

    def rewrite(path: str, text: str) -> str:
        if (own := by_file.get(path)) is None:
            return text
        return _ASSIGNMENT.sub(lambda line: line[1] + own[line[2]] if line[2] in own else line[0], text)

    passed_on = {
        each.name: references[each.value] for each in hidden if source.environment.get(each.name) == each.value
    }
    return replace(
        source,
        variables=rewrite(".env", source.variables),
        environment=source.environment | passed_on,
        files={path: replace(file, content=rewrite(path, file.content)) for path, file in source.files.items()},
    )
