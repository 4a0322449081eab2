"""List a compose project's variables that came from encrypted files, so that the cluster keeps them secret."""

import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from api.compose_syntax.env_file import parse_env_variables
from api.compose_syntax.errors import ComposeError
from api.formats.compose.loader.loading import Project
from consensus.model.secret_references import MIN_SECRET_LENGTH
from hivemind.deploying.sops import SopsKeyring

_PATHS_ALLOWING_REFERENCES = re.compile(
    r"x-(?!hivemind)|(secrets|configs)\..+\.content$"
    r"|services\..+\.(command|entrypoint|environment|env|labels|healthcheck\.test)($|[.\[])"
)
"""Matches the paths in a compose file where a secret reference can replace a variable's value."""
_SHELL_SYNTAX = re.compile(r"""[\s'"\\]""")
_VARIABLE = re.compile(r"\$\{?(\w+)")


def add_decrypted_variables(
    project: Project, folder: Path, contents: Mapping[Path, bytes], keyring: SopsKeyring
) -> Project:
    """Return `project` with a list of the values that `keyring` decrypted.

    `contents` holds the project's files.
    """
    services = project.document["services"].values()
    builds = [each.get("build") for each in services]
    commands = [word for each in services for key in ("command", "entrypoint") for word in each.get(key) or ()]
    needed, in_command_lines = set(), set()
    for place, text in project.interpolated:
        if not _PATHS_ALLOWING_REFERENCES.match(place) or (".labels" in place and "traefik." in place + text):
            needed.update(_VARIABLE.findall(text))
        elif place.endswith((".command", ".entrypoint")):
            in_command_lines.update(_VARIABLE.findall(text))

    decrypted, warnings = [], []
    for path, data in contents.items():
        if path in project.files and keyring.decrypted.get(path):
            warnings.append(f"{path}: its decrypted values are not kept secret: move them to an encrypted env file")
            continue
        for name, value in _list_encrypted_variables(project, data, keyring.decrypted.get(path, [])):
            keyring.on_value(value)
            is_built = len(value) >= MIN_SECRET_LENGTH and _document_contains_text(builds, value)
            if is_built:
                warnings.append(f"the decrypted variable {name} is part of a build, which does not keep it secret")
            # A service's env file may define a different variable with the same name as a project variable.
            is_variable = project.variables.get(name, value) == value
            may_split = is_variable and name in in_command_lines and bool(_SHELL_SYNTAX.search(value))
            is_split = may_split and not _document_contains_text(commands, value)
            must_stay = (is_variable and name in needed) or name.startswith("COMPOSE_") or is_built or is_split
            entry = {"name": name, "file": Path(os.path.relpath(path, folder)).as_posix(), "keep_in_file": must_stay}
            words = [word for word in commands if word in value] if is_split else []
            decrypted += [{**entry, "value": text} for text in (value, *words)]
    return replace(project, decrypted=tuple(decrypted), warnings=(*project.warnings, *dict.fromkeys(warnings)))


def _list_encrypted_variables(
    project: Project, data: bytes, encrypted: list[tuple[str, str]]
) -> Iterator[tuple[str, str]]:
    """Yield an env file's encrypted variables, parsed as compose does.

    SOPS, in contrast, keeps quotes in values.
    """
    if not encrypted:
        return
    text, parsed = data.decode(errors="replace"), {}
    # Try both formats: a `format: raw` file may be invalid as a normal env file, and vice versa. The loader accepted
    # one of them.
    with suppress(ComposeError):
        parsed = parse_env_variables(text, project.variables)
    with suppress(ComposeError):
        used = {pair for each in project.document["services"].values() for pair in each.get("environment", {}).items()}
        raw = parse_env_variables(text, raw=True)
        parsed |= {name: value for name, value in raw.items() if (name, value) in used or name not in parsed}
    names = {key.removeprefix("export ").strip() for key, _ in encrypted}
    yield from ((name, value) for name, value in parsed.items() if name in names or "" in names)


def _document_contains_text(document: Any, text: str) -> bool:
    return json.dumps(text)[1:-1] in json.dumps(document)
