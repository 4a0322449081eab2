"""Read a compose project, together with the local files that it mounts."""

import os
import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from hivemind.client.address import path_part
from hivemind.deploying.compose_files import derive_stack_name, find_default_compose_files
from hivemind.deploying.connection import Connection, fetch_all_rows
from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.events import DeployWarning, Notice, Report
from hivemind.deploying.folder_origins import identify_repository
from hivemind.deploying.generated_project import (
    describe_detected_settings,
    generate_compose_project,
    hint_variables_withheld_from_build,
    list_dev_compose_warnings,
    list_env_file_warnings,
    read_generated_env_file,
    reject_chart_or_manifests,
    warn_of_unset_database_urls,
)
from hivemind.deploying.input_files import read
from hivemind.deploying.sops import SopsKeyring
from hivemind.deploying.stack_inputs import StackVariablesResponse, fetch_stack_variables
lazy from api.compose_syntax.errors import ComposeError
lazy from api.formats.compose.loader.build_secrets import drop_build_only_secrets, make_build_secret_readers
lazy from api.formats.compose.loader.loading import (
    FILE_NAMES,
    Project,
    derive_project_name_from_folder,
    find_project_name,
    load,
    read_project_variables,
)
lazy from api.formats.compose.loader.local_files import embed_local_files
lazy from api.formats.compose.loader.mounted_paths import list_project_bind_mounts
lazy from api.formats.compose.loader.source_files import collect_source_files
lazy from api.formats.detection.compose_generation import GeneratedProject
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.deploying.decrypted_variables import add_decrypted_variables
lazy from hivemind.deploying.mount_homes import ClusterResolver


class BuildWithoutComposeOptions(Struct, frozen=True, kw_only=True):
    """Options for building the working directory as an application, without a compose file.

    Attributes:
        is_certain: ignore compose files, because the caller has already detected the format.
        is_chosen: ignore compose files, because the user asked for a build.
        flags: the flags to suggest for building the application instead of using the compose file, or "" if that is not
            possible.
        may_replace: whether the build may replace a stack that was deployed from other files.
    """

    is_certain: bool = False
    is_chosen: bool = False
    flags: str = ""
    may_replace: bool = True


class _ProjectReader(Struct, frozen=True):
    """Reads and decrypts a project's files, and remembers them in `contents`, which is stored with the stack."""

    read_file: Callable[[Path], bytes]
    keyring: SopsKeyring
    contents: dict[Path, bytes]

    def read(self, path: Path) -> bytes:
        if path not in self.contents:
            self.contents[path] = self.keyring.open(path, self.read_file(path))
        return self.contents[path]

    def read_for_detection(self, path: Path) -> bytes:
        """Remember only ``.env``, because project detection reads much of the source code."""
        return self.read(path) if path.name == ".env" else self.read_file(path)


def read_project(
    name: str | None,
    files: Sequence[Path],
    profiles: Sequence[str],
    env_files: Sequence[Path],
    connection: Connection | None = None,
    *,
    report: Report,
    target: str = "",
    environment: Mapping[str, str] = os.environ,
    read_file: Callable[[Path], bytes] = read,
    keyring: SopsKeyring | None = None,
    check: Callable[[Project, Path], Project] = lambda project, folder: project,
    variables: Mapping[str, str] = {},
    secret_values: Mapping[str, str] = {},
    is_checkout: bool = False,
    application: BuildWithoutComposeOptions = BuildWithoutComposeOptions(),  # noqa: B008
) -> tuple[Project, dict[str, Any]]:
    """Load a compose project. Return it with its local files embedded, and its source files as written.

    With `connection`, the stack's variables are applied to the files, and the cluster resolves the mounted paths.
    `check` is called with the project and its folder before mounted files are read, and returns the project to
    use. `keyring` defaults to the SOPS keys in `environment`.

    `target` names a service whose profiles are also activated. `variables` selects the entries of `environment` to
    treat like stack variables: if there is no ``.env``, they are passed on to the services. For `secret_values`, see
    `load`. `is_checkout` says that the files are the cluster's temporary checkout of a repository. Raises InvalidInput.
    """
    keyring = keyring or SopsKeyring.from_environment(environment)
    reader = _ProjectReader(read_file, keyring, {})
    contents, remembered, decrypt = reader.contents, reader.read, keyring.open
    try:
        is_build = application.is_certain or application.is_chosen
        chosen = [] if is_build else list(files) or find_default_compose_files(environment)
        here, inputs, generated = Path.cwd(), StackVariablesResponse(), None
        if not chosen:
            name = name or derive_stack_name(here)
        elif connection is not None:
            name = name or find_project_name(
                chosen, read=remembered, environment=environment, env_files=env_files or None
            )
        if connection is not None and name:
            inputs = fetch_stack_variables(connection, name)
        if inputs.build.build_method is not None and not files:
            is_build, chosen = True, []
        dot_env = (chosen[0].absolute().parent if chosen else here) / ".env"
        # An explicit --env-file wins over the setting.
        if ignores_env := inputs.build.ignore_env_file and dot_env not in (each.absolute() for each in env_files):
            contents[dot_env] = contents[Path(os.path.abspath(dot_env))] = b""
        if not chosen:
            assert name
            if not is_build:
                reject_chart_or_manifests(here)
            if not ignores_env and (here / "composer.json").exists() and dot_env.is_file() and not env_files:
                contents[dot_env] = read_generated_env_file(dot_env, inputs.build, read_file, decrypt)
            if not application.is_certain:
                # Ignore the shell's variables, because no compose file refers to them.
                environment = variables = read_project_variables(here, env_files, remembered)
            chosen = [here / FILE_NAMES[0]]
            generated = generate_compose_project(
                name, here, reader.read_for_detection, inputs, variables, secret_values
            )
            if connection is not None and not application.may_replace:
                _reject_generated_over_own_files(connection, name, inputs)
            contents[chosen[0]] = generated.compose.encode()
            _report_generated_project(name, generated, inputs, variables, application, remembered, report)
        passed_on = [each for each in variables if each not in inputs.variables and re.fullmatch(r"[\w.-]+", each)]
        if passed_on and (ignores_env or not os.path.lexists(dot_env)):
            # A name without a value passes the variable on.
            contents[dot_env] = "".join(f"{each}\n" for each in passed_on).encode()
        project = load(
            chosen,
            read=remembered,
            environment=environment,
            env_files=env_files or None,
            name=name,
            profiles=profiles,
            target=target,
            stack_variables=inputs.variables,
            secret_values=secret_values,
        )
        if application.flags and generated is None and not inputs.has_own_files:
            command = f"hivemind stack deploy {project.name} {application.flags}"
            for warning in list_dev_compose_warnings(Path.cwd(), read_file, chosen, project.document, command):
                report(DeployWarning(warning))
        folder = Path(os.path.abspath(chosen[0])).parent
        project = check(add_decrypted_variables(project, folder, contents, keyring), folder)
        project = _embed_mounted_files(project, folder, chosen[0], connection, keyring, is_checkout=is_checkout)
        if generated is not None:
            # Use `build_secrets`, because the stack's variables do not include the URLs of added databases.
            readers = {key: partial(str.encode, text) for key, text in inputs.build_secrets.items()}
            project = replace(
                project, build_secrets=readers, build_advice=hint_variables_withheld_from_build(project.name, generated)
            )
        source = collect_source_files(
            project, chosen, contents, environment=environment, env_files=env_files, profiles=profiles
        )
    except ComposeError as error:
        raise InvalidInput(str(error)) from None
    for warning in project.warnings:
        report(DeployWarning(warning))
    return project, source


def _report_generated_project(
    name: str,
    generated: GeneratedProject,
    inputs: StackVariablesResponse,
    variables: Mapping[str, str],
    application: BuildWithoutComposeOptions,
    read_file: Callable[[Path], bytes],
    report: Report,
) -> None:
    """Report what was detected in the working directory, and warn about its variables."""
    here = Path.cwd()
    for line in describe_detected_settings(name, generated, inputs.build):
        report(Notice(line))
    if application.is_chosen and inputs.build.build_method is None and find_default_compose_files({}):
        command = f"hivemind set web -n {name} --build-method {generated.recipe.method}"
        report(Notice(f"note: later deploys use the compose file again, unless you run `{command}`"))
    of_file = read_project_variables(here, None, read_file, {**variables, **inputs.variables})
    unset = set(inputs.unset_database_urls).difference(variables, of_file)
    overridden = {*inputs.variables, *(variables if application.is_certain else ())}
    from_env = list_env_file_warnings(name, of_file, of_file.keys() - overridden)
    for warning in (*generated.warnings, *from_env, *warn_of_unset_database_urls(name, here, unset)):
        report(DeployWarning(warning))


def _embed_mounted_files(
    project: Project,
    folder: Path,
    first_file: Path,
    connection: Connection | None,
    keyring: SopsKeyring,
    *,
    is_checkout: bool,
) -> Project:
    """Return the project with the local files that it mounts, and with readers for its build secrets."""
    if (
        connection is not None
        and ".." in first_file.parts
        and any(list_project_bind_mounts(project, folder))
        and _has_bind_mount_under(connection, project.name, folder)
    ):
        # Older versions treated the folder of `-f ../compose.yaml` as a host path, so the data is there.
        folder = first_file.absolute().parent
    needs_origins = not is_checkout and any(list_project_bind_mounts(project, folder))
    resolver = ClusterResolver(connection, project.name)
    embedded = embed_local_files(
        drop_build_only_secrets(project),
        folder,
        resolver.resolve,
        folder_name=None if is_checkout else derive_project_name_from_folder(Path(os.path.abspath(folder))),
        repository=identify_repository(folder) if needs_origins else (),
        open_secret=keyring.open,
    )
    embedded = resolver.omit_unsupported_facts(embedded)
    return replace(embedded, build_secrets=make_build_secret_readers(project, keyring.open))


def _reject_generated_over_own_files(connection: Connection, stack: str, inputs: StackVariablesResponse) -> None:
    """Raise InvalidInput if a generated project would replace a stack that was deployed from its own files.

    This stops a missing compose file from reducing a stack to a single service.
    """
    is_unknown = inputs.has_own_files is None
    if fetch_all_rows(connection.with_namespace(stack), "/apps", "apps") if is_unknown else inputs.has_own_files:
        raise InvalidInput(
            f"stack {stack} was deployed from files that this folder lacks, so building the folder would replace its"
            " services: bring the files back, or confirm with --prune"
            if inputs.build.build_method is None
            else f"stack {stack} was deployed from other files, whose services its build method would replace: confirm"
            f" with --prune, or run `hivemind unset web -n {stack} build_method`"
        )


def _has_bind_mount_under(connection: Connection, stack: str, folder: Path) -> bool:
    """Return whether a deployed service bind-mounts a host path under `folder`."""
    own = connection.with_namespace(stack)

    async def fetch_binds(client: AsyncRequests, names: Sequence[str]) -> list[dict[str, Any]]:
        apps = [await client.get(f"/apps/{path_part(name)}") for name in names]
        return [bind for app in apps for each in (app, *app.get("sidecars", ())) for bind in each.get("binds", ())]

    names = [app["name"] for app in fetch_all_rows(own, "/apps", "apps")]
    return any(Path(bind["host_path"]).is_relative_to(folder) for bind in own.ask(lambda c: fetch_binds(c, names)))
