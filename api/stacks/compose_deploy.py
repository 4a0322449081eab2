"""Deploys a compose project as a stack."""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import structlog
import trio
from msgspec import Struct
from msgspec.structs import asdict, replace

from api.deploy_engine.commit.execution import DeployedObject, DeployResult
from api.deploy_engine.commit.submission import SubmitOptions, find_resumable_deploy, retry_on_stack_change
from api.deploy_engine.deploying import deploy
from api.deploy_engine.model.decrypted import DecryptedValues
from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects, Owner
from api.deploy_engine.model.secret_substitution import Variables
from api.deploy_engine.plan.changes import refuse_changed_volume_locations
from api.deploy_engine.plan.stages import Stage
from api.deploy_engine.render.variables import reinterpolate_objects
from api.deploy_engine.rendering import Provenance
from api.deploy_engine.settings.secret_variable_access import authorize_and_select_secret_values
from api.deploy_engine.settings.store import load_settings_for_next_deploy
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.formats.compose.files import ComposeFiles
from api.formats.compose.loader.built_images import GENERATED_MARKER, is_php_site, is_saved_php_site
from api.formats.compose.mounts.facts import ProjectFacts
from api.http.errors import ApiError, Conflict, InvalidRequest, PermissionDenied, to_api_error
from api.resources.name_resolution import get_read_permission
from api.stacks.adoption.messages import AdoptionPlan, AdoptionRequest
from api.stacks.host_path_warnings import find_host_paths, warn_about_host_paths
from api.stacks.project_collisions import exempt_other_projects_from_prune
from api.stacks.shared_volumes import warn_about_same_name_volumes
from api.stacks.source.decrypted_values import extract_decrypted_values
from api.stacks.source.stored_files import plan_file_storage
from api.views.stack import (
    LABEL,
)
from consensus.authorization.access import VIEW_ENV
from consensus.log.feature_levels import PHP_AND_HUGO_BUILDS
from consensus.model.compose_adoption import Adoption
from consensus.model.database_variables import omit_database_variables
from consensus.model.namespace import strip_namespace
from consensus.model.stack_deploy import DeploySource, Timeout
from consensus.model.stack_rendering import Rendering, StoredSource
from consensus.model.stack_settings import StackSettings
from consensus.queries.apps.secret_and_config_usage import list_secret_or_config_mounts
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.stacks.owned_objects import format_external_label_entry
from consensus.queries.volumes.adoptions import explain_block_by_adoption
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label
lazy from api.formats.compose.extensions.backup_settings import build_backup_settings_request
lazy from api.formats.compose.extensions.routes import EXTENSION
lazy from api.formats.compose.networks import warn_if_isolation_unenforced
lazy from api.formats.compose.secret_fields import select_exposed_secrets, substitute_secret_values
lazy from api.formats.compose.server_side_parsing import read_project
lazy from api.formats.compose.translation import ExistingObjects, list_existing_stack_objects, translate_stack
lazy from api.stacks.adoption.planner import describe_plan, plan_adoption
lazy from api.stacks.adoption.project_search import warn_about_competing_project
lazy from api.stacks.build_settings import warn_if_client_ignored_settings
lazy from api.stacks.mounts.checking import check_deployed_mounts
lazy from api.stacks.mounts.hidden_site_files import check_first_mounts, check_hidden_site_files
lazy from api.stacks.mounts.upload_nodes import choose_upload_nodes
lazy from api.stacks.source.reinterpolation import compare_interpolations, read_files
lazy from api.stacks.source.rendered_specs import load_source_and_rendered_specs, reinterpolate_source

log = structlog.get_logger()


class StackBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to deploy a compose project as a stack.

    Attributes:
        compose: the project, in the format that ``docker compose config --format json`` prints.
        source: the files that `compose` was read from. The cluster stores them, encrypted, for later changes.
        decrypted: the values in `compose` that came from encrypted files.
        variables: the stack variables that `compose` was read with, from `GET /stacks/NAME/variables`. If they are
            missing or outdated, the cluster reads `source` again.
        prune: whether to delete apps that are no longer in the project. By default they are deleted, unless the project
            has none of the stack's services, which suggests that it is a different project.
        pull: whether to resolve all image tags again, so that services with a new image are updated.
        dry_run: whether to return the changes without making them.
        atomic: whether the cluster applies the deploy in stages, and then finishes it or rolls it back. The old
            services keep serving until the new ones are healthy. By default, all changes are made at once, without
            automatic rollback.
        timeout: how many seconds you are prepared to wait for a service. Shorter default deadlines are raised to this
            value.
        restart: the services that get new containers even if they are unchanged.
        stage: `first` postpones deletions, and moves of domains and ports between apps. Send the same request with
            `last` to apply them once the apps are healthy. Prefer `atomic`.
        adopt: whether to take over the Docker Compose project of this name that runs on a node, with its data. Requires
            `atomic` and node access.
        adopt_options: options for `adopt`.
        mount_facts: the facts about the mounted paths, as sent to `POST /stacks/NAME/mounts`.
    """

    compose: dict[str, Any]
    source: ComposeFiles | None = None
    decrypted: DecryptedValues = []
    variables: dict[str, str] = {}
    prune: bool | None = None
    pull: bool = False
    dry_run: bool = False
    stage: Stage | None = None
    atomic: bool = False
    timeout: Timeout | None = None
    restart: list[str] = []
    adopt: bool = False
    adopt_options: AdoptionRequest | None = None
    mount_facts: ProjectFacts | None = None


class StackAnswer(Struct, frozen=True, kw_only=True):
    """The result of deploying, stopping, starting or restarting a stack.

    Attributes:
        warnings: ways in which the stack may behave differently than its author expects.
        deferred: the changes that the first stage postponed to the last stage.
        checkpoint: identifies this deploy for `POST /stacks/NAME/revert`; null if there is nothing to roll back.
        deploy: the deploy's number, for reading its progress and result at `GET /stacks/NAME/deploys/NUMBER`; null for
            a dry run, or if nothing had to change.
        adoption: the plan for taking over a compose project; null if the deploy adopts none.
        volume_nodes: in a dry run, the node on which to fill each new volume whose services cannot run on every node.
    """

    name: str
    message: str
    objects: list[DeployedObject]
    warnings: list[str]
    deferred: list[DeployedObject] = []
    checkpoint: str | None = None
    deploy: int | None = None
    adoption: AdoptionPlan | None = None
    volume_nodes: dict[str, str] = {}


async def deploy_project(
    call: Call,
    name: str,
    body: StackBody,
    secret_variables: Variables,
    more: Mapping[str, Operation] = {},
    *,
    template: str = "",
    settings: StackSettings | None = None,
    is_rehearsal: bool = False,
) -> StackAnswer:
    """Deploy a compose project as the stack `name`. Raises ApiError.

    `secret_variables` and `more` (extra API operations for the same batch) are passed on to `deploy`. If given,
    `settings` replace the stack's stored settings. A rehearsal only checks permissions, so no mount may end it early.
    """
    if body.adopt and not (body.atomic or body.dry_run):
        raise InvalidRequest("adopt: `atomic` is required, because a failed adoption is rolled back")
    submission = SubmitOptions(
        atomic=body.atomic,
        stage=body.stage,
        timeout_s=body.timeout or 0.0,
        source=DeploySource(kind="template", template=template) if template else DeploySource(),
        content=body.compose,
    )
    if not body.dry_run and (own := find_resumable_deploy(call, name, submission)) is not None:
        return StackAnswer(name=name, message="The deploy was submitted before", **asdict(own))
    return await retry_on_stack_change(
        call,
        name,
        lambda: run_deploy(call, name, body, secret_variables, more, submission, settings, is_rehearsal=is_rehearsal),
    )


async def run_deploy(
    call: Call,
    name: str,
    body: StackBody,
    secret_variables: Variables,
    more: Mapping[str, Operation],
    submission: SubmitOptions,
    settings: StackSettings | None,
    *,
    is_rehearsal: bool,
) -> StackAnswer:
    """Run one attempt of `deploy_project`: translate the project, check it, and deploy it with its files."""
    if adopting := explain_block_by_adoption(call.state, name):
        raise Conflict(adopting)
    call.identity.authorise_in_namespace(VIEW_ENV, name)
    settings = settings or load_settings_for_next_deploy(call, name)
    secret_variables = list(dict.fromkeys([*settings.secret_variables, *secret_variables]))
    prune = body.prune is not False

    objects, stored = await _translate_deploy_request(call, name, body, settings, secret_variables)
    objects = _check_translated_objects(call, name, body, objects, settings)
    objects = replace(objects, starts=True, restarts=_parse_restarts(body), pulls=body.pull, settings=settings)
    objects, foreign = exempt_other_projects_from_prune(call.state, name, objects, is_asked=body.prune is None)
    backups = _plan_backup_settings(call, name, body, secret_variables)

    rivals = [] if body.adopt else await warn_about_competing_project(call, name)
    objects, adoption, plan = await _plan_requested_adoption(call, name, body, objects, prune=prune)
    is_exempt = plan is not None or is_rehearsal
    mounts = await check_deployed_mounts(call, name, body.compose, objects, body.mount_facts, is_exempt=is_exempt)

    if not is_exempt:
        check_first_mounts(call, name, body.source, objects.apps.get("web"), settings)
    hidden = await check_hidden_site_files(call, name, body.source)

    decrypted, source = await extract_decrypted_values(call, name, body.compose, body.source, body.decrypted)
    # The CLI omits the files from its dry runs, so their absence says nothing about the deploy itself.
    external = () if body.dry_run and source is None else _list_external_objects(objects)
    storage = await plan_file_storage(call, name, source, external=external)
    stored = replace(stored, template=submission.source.template, has_files=storage.has_files)
    previous = await _load_previous_rendering(call, name, objects, prune=prune)
    referenced = list_referenced_secret_variables(settings, stored, body.source)

    with _advise_on_foreign_services(name, foreign) as advice, call.allow_old_copies(only_if=is_exempt):
        done = await deploy(
            call,
            name,
            objects,
            secret_variables=[*decrypted.items(), *secret_variables],
            provenance=Provenance(source=stored, referenced=referenced, previous=previous),
            owner=Owner(LABEL, name),
            prune=prune,
            dry_run=body.dry_run,
            submission=replace(submission, adoption=adoption, records=mounts.records),
            more={**storage.operations, **backups, **more},
        )
    warnings = [*rivals, *done.warnings, *mounts.warnings, *hidden, *storage.warnings, *advice]
    return await _describe_deploy(call, name, body, objects, replace(done, warnings=warnings), plan)


def _check_translated_objects(
    call: Call, name: str, body: StackBody, objects: DesiredObjects, settings: StackSettings
) -> DesiredObjects:
    """Return `objects` with the warnings and refusals that depend on the cluster. Raises InvalidRequest."""
    if not (objects.workloads or objects.refusals):
        raise InvalidRequest("compose.services: expected at least one service")
    namesakes = warn_about_same_name_volumes(
        call.state, name, objects, call.identity.get_allowed_namespaces(get_read_permission("volumes")).holds
    )
    notes = (
        *objects.notes,
        *warn_if_isolation_unenforced(call.state, objects.workloads),
        *namesakes,
        *refuse_changed_volume_locations(call.state, name, objects),
        *warn_if_client_ignored_settings(body.source, settings),
    )
    return replace(objects, notes=notes)


def _parse_restarts(body: StackBody) -> frozenset[str]:
    restarts = frozenset(service.lower() for service in body.restart)
    if unknown := sorted(restarts - {service.lower() for service in body.compose.get("services", ())}):
        raise InvalidRequest(f"restart: expected services of the project, got {unknown[0][:80]!r}")
    return restarts


def _plan_backup_settings(call: Call, name: str, body: StackBody, secret_variables: Variables) -> dict[str, Operation]:
    values = authorize_and_select_secret_values(call, name, body.compose.get(EXTENSION), secret_variables)
    extension = substitute_secret_values({EXTENSION: body.compose.get(EXTENSION)}, values).document
    return build_backup_settings_request(
        call.state, name, extension, [key.lower() for key in body.compose.get("volumes") or ()]
    )


async def _plan_requested_adoption(
    call: Call, name: str, body: StackBody, objects: DesiredObjects, *, prune: bool
) -> tuple[DesiredObjects, Adoption | None, AdoptionPlan | None]:
    """Return the objects to deploy and, if a running project is adopted, the adoption and its description."""
    # Skip adoption if the file is refused: the comparison would report side effects of the refusals, with wrong advice.
    if not body.adopt or objects.refusals:
        return objects, None, None
    services = list(body.compose.get("services", ()))
    objects, adoption = await plan_adoption(call, name, objects, body.adopt_options, services, prune=prune)
    return objects, adoption, None if adoption is None else describe_plan(name, objects, adoption)


async def _load_previous_rendering(call: Call, name: str, objects: DesiredObjects, *, prune: bool) -> Rendering:
    """Return the stack's rendering, with the current variables if services stay that the new files omit."""
    previous = await load_source_and_rendered_specs(call, name)
    if (objects.spared or not prune) and (previous.source.apps | previous.source.jobs).keys() - objects.specs.keys():
        return await reinterpolate_source(call, name, previous)
    return previous


@contextmanager
def _advise_on_foreign_services(name: str, foreign: Sequence[str]) -> Iterator[list[str]]:
    """Yield the warning about services that may be another project's, and add it to a Conflict without next steps."""
    advice = (
        f"stack {name} has services that may be another project's ({', '.join(foreign[:5])}), and they stay: deploy"
        " with --prune to delete them, or give this project a name of its own"
    )
    try:
        yield [advice] if foreign else []
    except* Conflict as errors:
        if not foreign or to_api_error(errors).next_steps:
            raise
        raise Conflict(f"{to_api_error(errors).message}; {advice}") from None


async def _describe_deploy(
    call: Call, name: str, body: StackBody, objects: DesiredObjects, done: DeployResult, adoption: AdoptionPlan | None
) -> StackAnswer:
    """Build the response. This must follow the deploy, which checks that the user may mount host paths."""
    host_paths = await find_host_paths(call, objects.workloads)
    warnings = [*done.warnings, *warn_about_host_paths(call.state, objects.workloads, host_paths)]
    choose = partial(choose_upload_nodes, call.state, name, objects, host_paths.by_node, call.deps.cluster.node_id)
    volume_nodes = await trio.to_thread.run_sync(choose) if body.dry_run and objects.volumes else {}
    if call.identity.run is None and find_stack_pipeline(call.state, name) is not None:
        warnings.append(
            f"stack {name} follows a repository, whose next push undoes this deploy; `hivemind stack detach {name}`"
            " ends that"
        )
    message = "Stack deploy started" if body.atomic else "Stack deployed successfully"
    message = "Nothing was changed" if body.dry_run else message
    done = replace(done, warnings=warnings)
    return StackAnswer(name=name, message=message, adoption=adoption, volume_nodes=volume_nodes, **asdict(done))


def _list_external_objects(wanted: DesiredObjects) -> set[str]:
    """Return the volumes, secrets and config files that the services use but the project does not define."""
    return set(wanted.external) | {
        format_external_label_entry(table, mount.name)
        for table, defined in (("secrets", wanted.secrets), ("config_files", wanted.configs))
        for spec in wanted.workloads
        for mount in list_secret_or_config_mounts(spec, table)
        if mount.name not in defined
    }


async def _translate_deploy_request(
    call: Call, stack: str, body: StackBody, settings: StackSettings, secret_variables: Variables
) -> tuple[DesiredObjects, StoredSource]:
    """Translate the project into desired objects, using the current stack variables.

    Also returns the `StoredSource` that records how the files were read.
    """
    values = authorize_and_select_secret_values(call, stack, body.compose, secret_variables)
    # Use a thread, because translating hundreds of services would block the event loop for too long.
    translate = partial(translate_stack, call.state, body.compose, stack, secret_values=values)
    present, files = settings.interpolation_variables, body.source
    is_generated = files is not None and files.file.startswith(GENERATED_MARKER)
    is_php = files is not None and (is_php_site(files.file) or is_saved_php_site(files.file))
    is_php = is_php and call.state.feature_level >= PHP_AND_HUGO_BUILDS
    source = StoredSource(method="dockerfile" if is_generated else "compose", variables=present, is_php_site=is_php)
    objects = await trio.to_thread.run_sync(translate)
    source = replace(source, revealed=select_exposed_secrets(objects, values))
    if body.variables == present or (
        files is not None
        and await trio.to_thread.run_sync(
            _source_matches_compose, stack, body, list_existing_stack_objects(call.state, stack), present
        )
    ):
        return objects, source
    # Either the client did not report its variables (before version 0.8.0), or a variable changed during its build.
    original = reading = None
    if files is not None:
        with suppress(InvalidRequest):
            original = await read_files(call, stack, files, body.variables, secret_variables, objects.secrets)
        try:
            reading = await read_files(call, stack, files, present, secret_variables, objects.secrets)
        except InvalidRequest:
            if original is not None:
                raise
    if reading is None:
        own = omit_database_variables(present)
        names = ", ".join(sorted(name for name, text in own.items() if body.variables.get(name) != text))
        advice = "deploy with version 0.8.0 or later of the command line, or send `variables` or `source`"
        warning = DeployNote("variables", f"the files may have been read without the stack variables {names}; {advice}")
        objects = replace(objects, notes=(*objects.notes, warning)) if names else objects
        return objects, replace(source, variables=body.variables)
    if original is None:
        # The files are invalid without the current variables, so the client must have used them.
        return objects, source
    readings = compare_interpolations(original, reading)
    objects, _ = await trio.to_thread.run_sync(reinterpolate_objects, objects, readings)
    deferred = readings.deferred if body.variables or call.identity.run is not None else {}
    notes = (
        DeployNote(name, f"may take effect only at the next deploy: {why}") for name, why in readings.deferred.items()
    )
    source = replace(source, revealed=reading.revealed, deferred=tuple(sorted(deferred)))
    return replace(objects, notes=(*objects.notes, *notes)), source


def _source_matches_compose(
    stack: str, body: StackBody, present: ExistingObjects, variables: Mapping[str, str]
) -> bool:
    """Return whether parsing `body.source` with `variables` on this node yields `body.compose`. Blocks.

    That is the case for requests from the dashboard.
    """
    assert body.source is not None
    try:
        return read_project(stack, body.source, present, stack_variables=variables).compose == body.compose
    except InvalidRequest:
        return False


def list_referenced_secret_variables(
    settings: StackSettings, source: StoredSource, files: ComposeFiles | None
) -> Variables:
    """Return the secret variables that were substituted into the compose files as references, not as plaintext.

    A variable is omitted if its plaintext value was also in the client's environment.
    """
    plain = () if files is None else files.environment.values()
    return [
        (name, value)
        for name, value in settings.secret_variables
        if source.variables.get(name) == settings.interpolation_variables.get(name) and value not in plain
    ]


async def authorise_source_files(call: Call, name: str, body: StackBody, secret_variables: Variables) -> None:
    """Raise PermissionDenied if the uploaded files (`source`) describe a project that the user may not deploy.

    Only checked if the files differ from the parsed project in `compose`.

    This check is needed because the next user who changes the stack starts from these files.
    """
    if body.source is None or call.author.may_grant_node_access:
        return
    call.identity.authorise_in_namespace(VIEW_ENV, name)
    trial = call.copy_for_next_command()
    trial.warnings, trial.image_warnings = [], []
    # Check the files in their stored form, with references in place of ciphertext.
    _, source = await extract_decrypted_values(trial, name, body.compose, body.source, body.decrypted)
    try:
        variables = load_settings_for_next_deploy(call, name).interpolation_variables
        read = await trio.to_thread.run_sync(
            partial(
                read_project,
                name,
                source or body.source,
                list_existing_stack_objects(call.state, name),
                stack_variables=variables,
            )
        )
        if read.compose != body.compose:
            _remap_home_directory_mounts(call.state, name, read.compose)
            await deploy_project(
                trial,
                name,
                StackBody(
                    compose=read.compose, decrypted=body.decrypted, variables=variables, prune=False, dry_run=True
                ),
                secret_variables,
                is_rehearsal=True,
            )
    except* PermissionDenied as errors:
        raise PermissionDenied(f"source: {to_api_error(errors).message}") from None
    except* ApiError as errors:
        # The files may depend on the client's folder. The server then cannot deploy them for any other user either.
        log.debug("the source of a stack cannot be rehearsed", stack=name, code=to_api_error(errors).code)


def _remap_home_directory_mounts(state: State, stack: str, compose: Mapping[str, Any]) -> None:
    """Rewrite mount sources such as ``~/data`` in `compose` to the host paths that the deployed apps use.

    In the original deploy, `~` meant the client's home directory, not the daemon's.
    """
    home = os.path.expanduser("~").rstrip("/")
    rows = (row for table in ("apps", "jobs") for row in list_rows_by_label(state, table, stack, LABEL, stack))
    apps = {strip_namespace(row.name): row for row in rows}
    for name, service in compose["services"].items():
        paths = {each.mount_path: each.host_path for each in apps[name].spec.binds} if name in apps else {}
        for mount in service.get("volumes", ()):
            source, running = mount.get("source") or "", paths.get(mount.get("target"), "")
            if source.startswith(f"{home}/") and running.endswith(source.removeprefix(home)):
                mount["source"] = running
