"""Deploy a stack from a Git checkout as a compose project, a Dockerfile, a Helm chart or manifests.

Each format is deployed in the same way as by its CLI command.
"""

import os
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from api.compose_syntax.errors import ComposeError
from api.formats.compose.loader.loading import FILE_NAMES, find_compose_files, read_project_variables
from api.formats.compose.loader.secret_references import has_secret_reference
from api.formats.detection.compose_generation import warn_about_env_file
from api.formats.detection.development_setup_warnings import summarize_application, warn_of_undeployed_application
from api.formats.detection.formats import detect_format, list_manifests
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from consensus.encoding.expansion_limits import get_expansion_budget
from consensus.model.stack_build_settings import StackBuild
from hivemind.deploying.connection import fetch_all_rows
from hivemind.deploying.deploy_status import make_deploys_api_path
from hivemind.deploying.errors import DeployError, InvalidInput
from hivemind.deploying.folder_conflict_choices import FolderConflictChoices, make_deploy_command_line
from hivemind.deploying.generated_project import read_generated_env_file
from hivemind.deploying.manifests import limit_total_document_size, read_documents
from hivemind.deploying.project_deploy import deploy_project
from hivemind.deploying.project_files import BuildWithoutComposeOptions, read_project
from hivemind.deploying.sops import KEY_VARIABLE, SopsKeyring
from hivemind.deploying.stack_inputs import fetch_stack_variables
from hivemind.deploying.submission import DeployMode, SubmittedDeploy, submit_deploy
from hivemind.git_deploy_worker.checkout_confinement import ConfinedCheckout
from hivemind.progress.connection import OutputConnection
from hivemind.progress.deploy_changes import show_changes
from hivemind.progress.events import print_event
from hivemind.progress.stack_progress import wait_for_submitted_deploy
from hivemind.terminal.notes_and_exit_codes import warn
from runtime.pipelines.deploy_process_protocol import MASK_PREFIX, READ_PATH_PREFIX, WAITING_MARKER, DeployRequest
lazy from api.formats.helm.charts.model import overlay_values
lazy from hivemind.deploying.helm_charts import (
    find_release,
    install_or_upgrade,
    load_values,
    make_chart_request_fields,
    make_decrypted_values_field,
)
lazy from hivemind.progress.helm_hook_progress import wait_for_release_hooks

_HOOK_START_TIMEOUT_S = 600.0
"""How long a Helm hook may take to start. Once it is running, only the pipeline's timeout limits it."""
_SCRIPT_KEYS = ("command", "args", "data", "stringData")
"""The keys under which manifests and values contain scripts.

In a script, ``${BRANCH}`` may mean the container's own variable, so variables that describe the Git commit are not
substituted in scripts.
"""
_OTHER_FORMATS = {"helm": "the chart", "kubernetes": "the Kubernetes manifests"}
_VARIABLE = re.compile(r"\$\{(\w+)\}")


def deploy_checkout_and_wait(connection: OutputConnection, request: DeployRequest) -> None:
    """Submit the stack's deploy, and wait for it to finish. Raises DeployError, ClientError or OSError."""
    checkout = ConfinedCheckout(Path(request.checkout))
    folder = checkout.root / request.config.to_repository_path(".")
    try:
        _detect_format_and_deploy(connection, request, checkout, folder)
    finally:
        for path in checkout.list_used_paths_outside(folder):
            click.echo(READ_PATH_PREFIX + path)


def _detect_format_and_deploy(
    connection: OutputConnection, request: DeployRequest, checkout: ConfinedCheckout, folder: Path
) -> None:
    config = request.config
    checkout.require_inside("path", folder)
    if not folder.is_dir():
        raise InvalidInput(f"path: the repository has no directory {config.path!r}")
    os.chdir(folder)
    files = [checkout.root / config.to_repository_path(name) for name in config.files]
    for i, file in enumerate(files):
        checkout.require_inside(f"files[{i}]", file)
        if not file.exists():
            raise InvalidInput(f"files[{i}]: the repository has no {config.to_repository_path(config.files[i])!r}")
    try:
        kind = (
            detect_format(BoundedProjectFolder(folder, checkout.read), files)
            if config.format == "auto"
            else config.format
        )
        if kind == "kubernetes" and not files:
            files = list_manifests(BoundedProjectFolder(folder, checkout.read))
    except DetectionError as error:
        raise InvalidInput(str(error)) from None
    chosen = _OTHER_FORMATS.get(kind) if _is_format_auto_detected(request) else None
    remedy = f"`hivemind stack deploy {request.stack} --type dockerfile`"
    for text in (
        warn_of_undeployed_application(
            summarize_application(BoundedProjectFolder(folder, checkout.read)), chosen, remedy
        )
        if chosen
        else ()
    ):
        warn(text)
    inputs = fetch_stack_variables(connection, request.stack)
    variables = request.variables | inputs.variables
    # The variables may have changed since the node read the secrets.
    secrets = {name: text for name, text in request.secret_values.items() if has_secret_reference(variables.get(name))}
    match kind:
        case "dockerfile":
            submission = _deploy_compose_project(connection, request, checkout, [], variables, inputs.build)
        case "compose":
            files = files or _find_compose_files(checkout, folder, request, variables | secrets)
            submission = _deploy_compose_project(connection, request, checkout, files, variables, inputs.build)
        case "helm":
            submission = _deploy_chart(connection, request, folder, files, variables | secrets)
        case _:
            submission = _deploy_manifests(connection, request, checkout, files, variables)
    if submission.response["objects"]:
        show_changes(connection, submission.merge_deferred_changes())
    click.echo(WAITING_MARKER)
    wait_for_submitted_deploy(connection, submission, None)


def _read_env_file(folder: Path, read: Callable[[Path], bytes], variables: Mapping[str, str]) -> dict[str, str]:
    try:
        return read_project_variables(folder, None, read, variables)
    except ComposeError as error:
        raise InvalidInput(str(error)) from None


def _find_compose_files(
    checkout: ConfinedCheckout, folder: Path, request: DeployRequest, variables: dict[str, str]
) -> list[Path]:
    """Find the compose files in `folder`.

    Unlike the CLI, this does not search parent directories, where a file would belong to a different project.
    """
    variables = _read_env_file(folder, checkout.read, request.commit_variables | variables) | variables
    if given := variables.get("COMPOSE_FILE"):
        return [folder / part for part in given.split(variables.get("COMPOSE_PATH_SEPARATOR") or ":")]
    if not (found := find_compose_files(folder)):
        raise InvalidInput(f"{folder}: expected {FILE_NAMES[0]} in this folder")
    return found


def _make_sops_keyring(request: DeployRequest) -> SopsKeyring:
    def hide(value: str) -> None:
        for line in value.splitlines():
            click.echo(MASK_PREFIX + line)

    advice = f"store the key as a secret, and give --secret-variable {KEY_VARIABLE}=SECRET"
    return SopsKeyring(lambda: request.age_keys, advice, hide)


def _deploy_compose_project(
    connection: OutputConnection,
    request: DeployRequest,
    checkout: ConfinedCheckout,
    files: Sequence[Path],
    variables: dict[str, str],
    settings: StackBuild,
) -> SubmittedDeploy:
    """Deploy the compose `files`, or build the working directory as an application if there are none."""
    files = [Path(os.path.normpath(file)) for file in files]
    folder = files[0].parent if files else Path.cwd()
    # Let `.env` override the commit's variables. Many projects define their own TAG there, which the environment would
    # otherwise override.
    given = request.commit_variables | variables
    own = dict(variables)

    def read(path: Path) -> bytes:
        decrypt = _make_sops_keyring(request).open
        return (
            decrypt(path, checkout.read(path))
            if files
            else read_generated_env_file(path, settings, checkout.read, decrypt)
        )

    if not settings.ignore_env_file:
        own = _read_env_file(folder, read, given) | own
    of_commit = {name: value for name, value in request.commit_variables.items() if name not in own}
    project, source = read_project(
        request.stack,
        files,
        request.config.profiles,
        (),
        connection,
        report=print_event,
        # Without PWD, `${PWD}/data` would become the host path /data.
        environment={"PWD": os.getcwd(), **of_commit, **request.variables},
        read_file=checkout.read,
        keyring=_make_sops_keyring(request),
        check=checkout.confine_project_paths,
        is_checkout=True,
        variables=request.variables,
        secret_values=request.secret_values,
        application=BuildWithoutComposeOptions(
            is_certain=not files, flags="--type dockerfile" * _is_format_auto_detected(request)
        ),
    )
    if files:
        used = {word for _, text in project.interpolated for word in re.findall(r"\$\{?(\w+)", text)}
        used.update(name for each in project.document["services"].values() for name in each.get("environment", ()))
        for text in warn_about_env_file(own, used.intersection(own).difference(variables), request.stack):
            warn(text)
    if (number := _find_submitted_deploy_number(connection, request)) is not None:
        return _resume_submitted_deploy(request, number)
    choices = FolderConflictChoices(
        make_deploy_command_line(request.stack, request.config.files, request.config.profiles), is_commit=True
    )
    return deploy_project(
        connection,
        project,
        source,
        choices,
        print_event,
        mode=DeployMode(),
        prune=True,
        build_args=request.commit_variables,
    )


def _is_format_auto_detected(request: DeployRequest) -> bool:
    """Return whether neither the user nor an earlier deploy has chosen the build method."""
    return request.config.format == "auto" and not request.config.files


def _deploy_manifests(
    connection: OutputConnection,
    request: DeployRequest,
    checkout: ConfinedCheckout,
    files: Sequence[Path],
    variables: dict[str, str],
) -> SubmittedDeploy:
    for file in files:
        checkout.require_inside(str(file), file)
    with limit_total_document_size():
        documents = (document for file in files for document in read_documents(str(file)))
        objects = [substitute_variables(document, variables, request.commit_variables) for document in documents]
    if (number := _find_submitted_deploy_number(connection, request)) is not None:
        return _resume_submitted_deploy(request, number)

    def send(fields: dict[str, Any]) -> dict[str, Any]:
        body = {"objects": objects, "namespace": request.stack, **fields}
        return dict(connection.ask(lambda client: client.post("/manifests", body)))

    submission = submit_deploy(request.stack, send, DeployMode())
    for warning in submission.response["warnings"]:
        warn(warning)
    return submission


def _deploy_chart(
    connection: OutputConnection, request: DeployRequest, folder: Path, files: Sequence[Path], variables: dict[str, str]
) -> SubmittedDeploy:
    values: dict[str, Any] = {}
    keyring = _make_sops_keyring(request)
    for file in files:
        with limit_total_document_size():
            loaded = load_values(str(file), keyring)
            values = overlay_values(values, substitute_variables(loaded, variables, request.commit_variables))
    body = {
        **make_chart_request_fields(str(folder), {}),
        "values": values,
        "timeout": _HOOK_START_TIMEOUT_S,
        "detach": True,
    }
    release = find_release(connection, request.stack)
    if release is not None and release["status"].startswith("pending"):
        # The hooks of an earlier attempt are still running, and must not run twice.
        release = wait_for_release_hooks(connection, request.stack, exits=False)
    if _find_submitted_deploy_number(connection, request) is None:
        response = install_or_upgrade(
            connection, request.stack, body | make_decrypted_values_field(keyring), print_event
        )
        for warning in response["warnings"]:
            warn(warning)
        if not response["status"].startswith("pending"):
            return SubmittedDeploy(
                request.stack, {**response, "deploy": _find_submitted_deploy_number(connection, request)}
            )
        release = wait_for_release_hooks(connection, request.stack, exits=False)
    if release is None or release["message"]:
        raise DeployError("the release was deleted meanwhile" if release is None else release["message"])
    return SubmittedDeploy(
        request.stack, {"objects": release["apps"], "deploy": _find_submitted_deploy_number(connection, request)}
    )


def _resume_submitted_deploy(request: DeployRequest, number: int) -> SubmittedDeploy:
    """Return a `SubmittedDeploy` for the deploy that an earlier attempt of this pipeline run already submitted.

    Submitting again would repeat the migration, or overwrite a newer deploy that superseded it.
    """
    click.echo(f"an earlier attempt of this run has submitted deploy {number}")
    return SubmittedDeploy(request.stack, {"objects": [], "deploy": number})


def _find_submitted_deploy_number(connection: OutputConnection, request: DeployRequest) -> int | None:
    """Return the number of the deploy that this run has submitted, or None.

    It is always None below feature level 6.
    """
    deploys = fetch_all_rows(connection, make_deploys_api_path(request.stack), "deploys")
    return next((each["number"] for each in deploys if each["source"]["run_id"] == request.run_id), None)


def substitute_variables(value: Any, variables: Mapping[str, str], defaults: Mapping[str, str] = {}) -> Any:
    """Substitute ``${NAME}`` in all strings of a parsed document.

    References to unknown names are left unchanged, because scripts in containers may use them. `defaults` are
    additional variables that the user did not set. They are substituted everywhere except in scripts.
    """

    def replace(found: re.Match[str]) -> str:
        return get_expansion_budget().spend_text(variables.get(found[1], defaults.get(found[1], found[0])))

    match value:
        case str():
            return _VARIABLE.sub(replace, value)
        case dict():
            return {
                key: substitute_variables(item, variables, {} if key in _SCRIPT_KEYS else defaults)
                for key, item in value.items()
            }
        case list():
            return [substitute_variables(item, variables, defaults) for item in value]
    return value
