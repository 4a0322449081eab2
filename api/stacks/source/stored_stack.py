"""Applies settings to a stack's stored source (the specs from its files), for a settings change or rollback."""

from functools import partial

import trio
from msgspec.structs import replace

from api.deploy_engine.model.decrypted import NAME_PREFIX
from api.deploy_engine.model.secret_substitution import (
    Variables,
    convert_configs_to_secrets,
    map_secret_references,
    replace_values_with_references,
)
from api.deploy_engine.render.stack import RenderResult, convert_stored_source, render
from api.deploy_engine.render.variables import ParsedStackFiles
from api.deploy_engine.rendering import may_search_for_secrets
from api.deploy_engine.settings.secret_rows import find_secret
from api.deploy_engine.settings.variable_secrets import find_referenced_secrets
from api.dispatch.call import Call
from api.formats.compose.files import ComposeFiles
from api.http.errors import InvalidRequest
from api.specs.stored_input_guard import limit_to_author_permissions
from api.stacks.source.decrypted_values import extract_decrypted_values
from api.stacks.source.reinterpolation import InterpolatedProject, compare_interpolations, read_files
from api.stacks.source.secret_variables import select_used_database_variables
from api.stacks.source.stored_files import load_files, omit_stack_variables
from api.stacks.source.stored_variables import list_stored_and_past_secrets
from api.views.stack import find_stack_files_secret
from consensus.model.app_spec import STACK_LABEL
from consensus.model.secret_references import PREFIX
from consensus.model.stack_rendering import StoredSource
from consensus.model.stack_settings import SETTINGS_SECRET, StackSettings

_INLINED_VALUE_REASON = "the services got its value as text, which only a deploy of the files replaces"


class StoredStackRenderer:
    """A stack's stored source and its compose files, which are parsed lazily and cached per set of variables.

    `files_version` is 0 for the newest files. All methods may raise ApiError.
    """

    def __init__(self, call: Call, stack: str, source: StoredSource, files_version: int = 0) -> None:
        self.source = source
        self._call, self._stack, self._files_version = call, stack, files_version
        self._files: ComposeFiles | None = None
        self._others: Variables = []
        self._readings: dict[object, InterpolatedProject] = {}

    async def render(self, settings: StackSettings, *, has_contents: bool = False) -> RenderResult:
        """Render the source with `settings`.

        If `has_contents`, include the secrets and config files that the files define. Raises InvalidRequest if the
        files are invalid with these variables.
        """
        readings = (
            await self.read_with_old_and_new_variables(settings) if has_contents or self.is_outdated(settings) else None
        )
        values = map_secret_references([*settings.secret_variables, *self._others])
        source = convert_stored_source(self._stack, self.source)
        return await trio.to_thread.run_sync(partial(render, self._stack, source, settings, values, readings=readings))

    async def render_with_fallback(self, settings: StackSettings, *, has_contents: bool = False) -> RenderResult:
        """Render the source with `settings`, leaving the variables unapplied if they would make the files invalid."""
        try:
            return await self.render(settings, has_contents=has_contents)
        except InvalidRequest:
            source, values = (
                convert_stored_source(self._stack, self.source),
                map_secret_references(settings.secret_variables),
            )
            return await trio.to_thread.run_sync(render, self._stack, source, settings, values)

    def cap_permissions_at_input_authors(self, call: Call, settings: StackSettings, version: int = 0) -> None:
        """Limit the request to the permissions of the users who wrote the stack's files, settings and secrets.

        This applies to the first deploy of changed variables. A git-deployed stack's variables can change without a
        deploy, so the specs that result from them have not passed admission yet. `version` is the version of
        `settings`.
        """
        stack = self._stack
        for name, number in ((STACK_LABEL, self._files_version), (SETTINGS_SECRET, version)):
            if (row := find_secret(call.state, stack, name)) is not None and number in (0, *row.versions):
                limit_to_author_permissions(call, row, stack, number)
        for row in find_referenced_secrets(call.state, stack, settings):
            limit_to_author_permissions(call, row, stack)

    def is_outdated(self, settings: StackSettings) -> bool:
        """Return whether the variables in `settings` may produce different specs than the stored source."""
        secret = dict(reversed(settings.secret_variables))
        is_rotated = any(secret.get(name, value) != value for name, value in self.source.revealed.items())
        return is_rotated or self.source.variables != settings.interpolation_variables

    def uses_new_database_variables(self, settings: StackSettings) -> bool:
        """Return whether the loaded files use database variables that are new or changed since their deploy."""
        new = {name for name, text in settings.database_variables.items() if self.source.variables.get(name) != text}
        return self._files is not None and bool(select_used_database_variables(self._files, new))

    async def find_unupdatable_secrets(self, present: StackSettings, changed: StackSettings) -> dict[str, str]:
        """Return the changed secret variables that cannot be updated everywhere they are used, each with the reason."""
        before, after = (map_secret_references(each.secret_variables) for each in (present, changed))
        names = [name.removeprefix(PREFIX) for name, value in before.items() if after.get(name) != value]
        readings = await self.read_with_old_and_new_variables(changed) if names else None
        in_builds, shown = (
            ((), self.source.revealed) if readings is None else (readings.in_builds, readings.interpreted)
        )
        return {name: "it is a build argument" for name in names if name in in_builds} | {
            name: _INLINED_VALUE_REASON for name in names if name in shown or PREFIX + name in self.source.frozen
        }

    async def read_with_old_and_new_variables(self, settings: StackSettings) -> ParsedStackFiles | None:
        """Parse the files with their original variables and with those in `settings`, and compare the results.

        Returns None if this node cannot parse the files.
        """
        if (original := await self.read_with_original_variables(settings)) is None:
            return None
        present = await self._read_with_variables(settings.interpolation_variables, settings.secret_variables)
        return compare_interpolations(original, present)

    async def read_with_original_variables(self, settings: StackSettings) -> InterpolatedProject | None:
        """Parse the files with the variables that their deploy used, or return None if this node cannot.

        `settings` supplies the secret values.
        """
        variables, revealed = self.source.variables, self.source.revealed
        if not await self._load_files():
            return None
        secret = [
            (name, value)
            for name, value in settings.secret_variables
            if name not in revealed and PREFIX in variables.get(name, "")
        ]
        try:
            return await self._read_with_variables(variables, [*revealed.items(), *secret])
        except InvalidRequest:
            # Clients may read files that they do not send. The caller warns that the variables take effect at the next
            # deploy.
            return None

    async def _load_files(self) -> bool:
        call, stack, version = self._call, self._stack, self._files_version
        row = find_stack_files_secret(call.state, stack)
        if self._files is None and self.source.has_files and row is not None and version in (0, *row.versions):
            self._files = await load_files(call, stack, version)
            self._files = self._files and omit_stack_variables(self._files, self.source)
            decrypted, _ = await extract_decrypted_values(call, stack, {}, self._files, [])
            self._others = [*decrypted.items(), *list_stored_and_past_secrets(call, stack)]
        return self._files is not None

    async def _read_with_variables(self, variables: dict[str, str], secret_variables: Variables) -> InterpolatedProject:
        key = (tuple(sorted(variables.items())), tuple(secret_variables))
        if key not in self._readings:
            assert self._files is not None
            known = [*secret_variables, *self._others]
            reading = await read_files(self._call, self._stack, self._files, variables, known)
            # Replace decrypted values as a deploy does, so that the result matches the stored source.
            values = map_secret_references(known) if may_search_for_secrets(self._call, self._stack) else {}
            decrypted = {name: value for name, value in values.items() if name.startswith(PREFIX + NAME_PREFIX)}
            objects, _ = await trio.to_thread.run_sync(replace_values_with_references, reading.objects, decrypted)
            self._readings[key] = replace(reading, objects=convert_configs_to_secrets(objects, values.values()))
        return self._readings[key]
