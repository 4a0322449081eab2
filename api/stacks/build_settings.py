"""Validates a change to a stack's build settings, and tells the user when it will take effect."""

from collections.abc import Iterator

from api.deploy_engine.model.desired_state import DeployNote
from api.deploy_engine.settings.patch import StackSettingsChange
from api.dispatch.call import Call, raise_for_problems
from api.formats.compose.files import ComposeFiles
from api.formats.compose.loader.built_images import GENERATED_MARKER, has_build_settings
from api.http.errors import NotFound
from consensus.model.stack_rendering import StoredSource
from consensus.model.stack_settings import StackSettings
from consensus.queries.deploys.git_stacks import find_stack_pipeline


def validate_build_settings(body: StackSettingsChange, changed: StackSettings) -> None:
    """Raise InvalidRequest for settings that contradict each other, and NotFound for an unknown build secret."""
    raise_for_problems((f"build.{field}", text) for field, text in changed.build.problems())
    for name, is_wanted in body.build.secrets.items():
        if is_wanted and name not in changed.build_secrets:
            raise NotFound(
                f"build.secrets: {name} is neither a stack variable nor the URL of an added database; give it a value"
                f" with `hivemind env set --build --secret {name}`"
            )


def list_rebuild_hints(
    call: Call,
    stack: str,
    body: StackSettingsChange,
    settings: tuple[StackSettings, StackSettings],
    source: StoredSource,
) -> Iterator[str]:
    """Yield hints on what the user must do for changed build settings to affect the image.

    `settings` holds the settings before and after the change.
    """
    present, changed = settings
    names = [name for name in changed.build.list_differing_fields(present.build) if name != "secrets"]
    secrets = {*present.build.secrets} ^ {*changed.build.secrets} | body.variables.keys() & {*changed.build.secrets}
    pipeline = find_stack_pipeline(call.state, stack)
    config = None if pipeline is None else pipeline.spec.stack_config
    if not (names or secrets) or (config is None and not (source.apps or source.jobs)):
        return
    command = f"hivemind stack deploy {stack}" if config is None else f"hivemind pipeline trigger {stack} -n {stack}"
    has_own_files = source.method not in ("", "dockerfile")
    is_pinned = config is not None and (config.files or config.format not in ("auto", "dockerfile"))
    if names == ["ignore_env_file"] or not (has_own_files or is_pinned):
        listed = ", ".join([*names, *(f"build secret {name}" for name in sorted(secrets))])
        yield f"the next build gets the change of {listed}; `{command}` starts one"
    elif changed.build.build_method is None:
        yield (
            f"stack {stack} is deployed from its own files, which build settings do not change; a compose file passes"
            " secrets with `build.secrets`, and --build-method replaces it"
        )
    elif is_pinned:
        yield (
            f"the stack's --type or --file wins over the build method; `hivemind stack deploy {stack} --type"
            " dockerfile --file ''` removes that choice"
        )
    else:
        yield (
            "the next deploy builds the application, and replaces the services of the stack's files; `"
            f"{command}{' --prune' * (config is None)}` starts it"
        )


def warn_if_client_ignored_settings(files: ComposeFiles | None, settings: StackSettings) -> list[DeployNote]:
    """Return a warning if the client ignored the stack's build settings, as clients before 0.8.0 do."""
    if files is None:
        return []
    reads_env_file = settings.build.ignore_env_file and "=" in files.variables
    if has_build_settings(files.file, settings.build) and not reads_env_file:
        return []
    cause = "the project was built without" if files.file.startswith(GENERATED_MARKER) else "these files do not follow"
    advice = "they stay saved for `hivemind stack deploy`, from version 0.8.0 on, and `hivemind set web` lists them"
    return [DeployNote("build", f"{cause} the stack's present build settings; {advice}")]
