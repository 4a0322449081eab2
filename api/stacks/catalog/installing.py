"""Plans and deploys an app catalog template as a stack."""

import difflib
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial

import trio
from msgspec import Struct
from msgspec.structs import asdict, replace

from api.admission.host_access.secret_and_config_writes import STACK_RECORDS
from api.deploy_engine.adapt.clone_isolation import adapt_to_clone
from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.settings.secret_rows import find_secret
from api.deploy_engine.settings.store import load_settings_for_next_deploy
from api.dispatch.call import Call
from api.formats.compose.files import ComposeAnswer, ComposeFiles
from api.formats.compose.translation import ExistingObjects, list_existing_stack_objects, translate_stack
from api.formats.helm.releases import VIEW_VALUES_PERMISSION
from api.http.errors import ApiError, Conflict, InvalidRequest, require_feature_level, to_api_error
from api.specs.parallel_image_lookup import run_concurrently_for_each
from api.specs.stored_input_guard import limit_to_author_permissions
from api.stacks.catalog.adaptation import adapt_template_project
from api.stacks.catalog.backups import BackupPlan, plan_backup_schedules
from api.stacks.catalog.data_mount_checks import map_service_storage, warn_of_data_outside_volumes, warn_of_moved_data
from api.stacks.catalog.data_protection import (
    describe_failover_data_loss,
    describe_storage_pool_use,
    describe_unprotected_paths,
    describe_volume_replicas,
    predict_volume_protection,
)
from api.stacks.catalog.host_access_and_logins import describe_required_host_access, list_initial_logins
from api.stacks.catalog.image_metadata import ImageMetadataCache
from api.stacks.catalog.image_upgrade import find_newer_images
from api.stacks.catalog.install_record import (
    InstallRecord,
    add_template_version_comment,
    load_install_record,
    plan_install_record_write,
)
from api.stacks.catalog.model import (
    InstallationAnswer,
    TemplateDetail,
    TemplateInstallBody,
    TemplateLogin,
    TemplateStack,
    TemplateStacksAnswer,
)
from api.stacks.catalog.ports import has_port_conflict, list_published_ports, warn_of_old_ports_in_env
from api.stacks.catalog.project_draft import BrokenTemplate, ProjectDraft
from api.stacks.catalog.sources import TemplateCache, list_sources
from api.stacks.catalog.template_warnings import list_template_problems
from api.stacks.catalog.templates import Template, parse_templates
from api.stacks.catalog.three_way_merge import make_unified_diff, merge_files
from api.stacks.catalog.values import TemplateValues, is_within_domain
from api.stacks.compose_deploy import StackBody, deploy_project
from api.stacks.source.stored_files import load_files
from api.stacks.source.stored_variables import load_secret_variables, plan_secret_variables_write
from api.views.stack import list_stack_names, stack_has_workloads_or_source
from consensus.authorization.access import VIEW_ENV
from consensus.encoding.expansion_limits import TooLarge
from consensus.log.feature_levels import CATALOG
from consensus.model.http_route import WILDCARD, normalize_domain_to_ascii, validate_domain
from consensus.model.namespace import make_valid_name
from consensus.model.secret_references import REFERENCE
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.store.state import State
from consensus.store.tables import list_keys
lazy from api.formats.compose.server_side_parsing import read_project

_INLINE_SOURCE = "folder"
"""The source name of a template that was sent with the request."""


class _ParsedProject(Struct, frozen=True):
    """A parsed compose project, with the objects that it describes."""

    read: ComposeAnswer
    wanted: DesiredObjects


async def describe_template(call: Call, template: Template) -> TemplateDetail:
    source = next((each for each in list_sources(call) if each.name == template.item.source), None)
    url, commit = ("", "") if source is None else (source.url, source.commit)
    detail = TemplateDetail(**asdict(template.item), source_url=url, commit=commit, instructions=template.instructions)
    stack = _make_default_stack_name(template)
    values = TemplateValues(stack, "", call.now_s)
    try:
        layout, wanted = await trio.to_thread.run_sync(_render_template, call.state, template, values)
    except InvalidRequest as error:
        return replace(detail, problem=error.message.removeprefix(f"template {template.item.id}: "))
    return replace(
        detail,
        problem="; ".join(map(str, wanted.refusals)),
        needs_domain=bool(values.hosts) or values.can_use_domain,
        variables=list(values.variables.values()),
        images={name: app.image for name, app in wanted.apps.items()},
        ports=list_published_ports(layout),
        wants=describe_required_host_access(call.state, stack, wanted),
    )


async def install(call: Call, body: TemplateInstallBody) -> InstallationAnswer:
    """Install or update a template with the user's permissions, or plan that in a dry run. Raises ApiError."""
    if body.name is not None:
        call.identity.authorise_in_namespace(VIEW_ENV, body.name)
    require_feature_level(call.state.feature_level, CATALOG)
    template, stack, record = await _resolve_template(call, body)
    # Check again after each await, because another user may write between two reads.
    _cap_permissions_at_record_authors(call, stack)
    own = await _load_current_stack_files(call, stack, record)
    _cap_permissions_at_record_authors(call, stack)
    record = InstallRecord(template=template.item.id) if record is None else record.with_values_from_files(own)
    domain = record.domain if body.domain is None else _validate_and_normalise_domain(body.domain)
    stored, state = load_secret_variables(call, stack), call.state
    installed = record.get_installed_values(own)
    values = TemplateValues(
        stack, domain, call.now_s, given=body.values, plain=record.values, secret=stored, installed=installed
    )
    try:
        layout, upstream = await trio.to_thread.run_sync(_render_template, state, template, values)
    except InvalidRequest as error:
        raise InvalidRequest(error.message + await _suggest_other_sources(call, template)) from None
    _validate_variable_values(body.values, values)
    answer = InstallationAnswer(
        name=stack, message="Nothing was changed", template=template.item, revision=template.revision
    )
    if missing := values.missing:
        if body.dry_run:
            return replace(answer, missing=missing)
        fields = (each.name if each.name == "domain" else f"values.{each.name}" for each in missing)
        raise InvalidRequest(f"{', '.join(fields)}: required by template {template.item.id}")

    images, is_new = ImageMetadataCache(call, stack), not _has_apps_or_volumes(state, stack)
    await images.fetch_missing_metadata(upstream)
    adapt = partial(adapt_template_project, images=images, body=body, record=record, is_new=is_new)
    with _translate_template_errors(template, BrokenTemplate):
        record = await trio.to_thread.run_sync(adapt, state, stack, layout, upstream)
    new = add_template_version_comment(await trio.to_thread.run_sync(layout.write), template.item.id)
    notes = list(_warn_of_changed_generated_values(values, record, stored))
    files, conflicts = await _merge_with_own_files(record, own, new)
    settings = load_settings_for_next_deploy(call, stack)
    # A template value and the stack variable of the same name are one setting, so the newer replaces the other.
    settings = replace(
        settings, variables={key: each for key, each in settings.variables.items() if key not in body.values}
    )
    secret_values = {**values.secret, **dict(settings.secret_variables)}
    existing = list_existing_stack_objects(state, stack)
    project = await trio.to_thread.run_sync(
        _parse_project, state, stack, files, existing, settings.interpolation_variables, secret_values
    )
    notes += [*conflicts, *await _list_remaining_problems(layout, upstream, project.wanted, values)]
    protection = await _plan_data_protection(state, stack, body, record, project.wanted, images)
    changed = replace(record, template=template.item.id, domain=domain, values=values.plain)
    more = {
        **plan_secret_variables_write(call, stack, values.secret),
        **plan_install_record_write(call, stack, changed.with_generated_files_version(template.revision, new)),
        **protection.operations,
    }
    order = StackBody(
        compose=project.read.compose,
        source=project.read.source,
        variables=settings.interpolation_variables,
        dry_run=body.dry_run,
        stage=body.stage,
        atomic=body.atomic,
        timeout=body.timeout,
    )
    with _add_port_hint_to_conflicts(state, stack, project.wanted):
        done = await deploy_project(
            call,
            stack,
            order,
            list(values.secret.items()),
            more,
            template=template.item.id,
            settings=settings if body.values else None,
        )
    # In a dry run for a new stack, the generated values are discarded.
    known = TemplateValues(stack, domain, call.now_s, secret=stored if body.dry_run else values.secret)
    routes = [route for app in adapt_to_clone(state, stack, project.wanted).apps.values() for route in app.routes]
    return replace(
        answer,
        message=answer.message if body.dry_run else "Template installed successfully",
        addresses=sorted({each.address for each in routes}, key=lambda text: (f"//{domain}/" not in text, len(text))),
        logins=list(_describe_initial_logins(call, project.wanted, known, is_made=own is not None or not body.dry_run)),
        instructions=template.instructions,
        wants=describe_required_host_access(state, stack, project.wanted),
        protection=protection.sentences,
        diff="" if own is None else await trio.to_thread.run_sync(make_unified_diff, own, files),
        objects=done.objects,
        warnings=[*notes, *protection.warnings, *project.read.warnings, *done.warnings],
        deferred=done.deferred,
        checkpoint=done.checkpoint,
        deploy=done.deploy,
    )


async def _merge_with_own_files(
    record: InstallRecord, own: ComposeFiles | None, new: ComposeFiles
) -> tuple[ComposeFiles, list[str]]:
    """Return the `new` files with the user's edits, and a warning for each conflict."""
    if own is None or (base := record.find_files_version(own)) is None:
        return new, []
    return await trio.to_thread.run_sync(merge_files, base.files, own, new)


async def _list_remaining_problems(
    layout: ProjectDraft, upstream: DesiredObjects, merged: DesiredObjects, values: TemplateValues
) -> list[str]:
    """Return the template's problems that the merged project also has, but not those that the user has introduced."""
    problems = await trio.to_thread.run_sync(list_template_problems, upstream, values, layout.hints)
    left = set(await trio.to_thread.run_sync(list_template_problems, merged, values, layout.hints))
    return [*layout.warnings, *(each for each in problems if each in left)]


async def _plan_data_protection(
    state: State,
    stack: str,
    body: TemplateInstallBody,
    record: InstallRecord,
    wanted: DesiredObjects,
    images: ImageMetadataCache,
) -> BackupPlan:
    """Plan the backups, with sentences and warnings that also cover replication and data outside volumes."""
    await images.fetch_missing_metadata(wanted)
    storage = await trio.to_thread.run_sync(map_service_storage, wanted, images.facts)
    volumes = await trio.to_thread.run_sync(predict_volume_protection, state, stack, wanted, storage)
    backups = plan_backup_schedules(state, stack, volumes, storage, body.backups)
    warnings = [
        *await trio.to_thread.run_sync(list, warn_of_moved_data(images.running, wanted, images.facts)),
        *warn_of_data_outside_volumes(wanted, storage),
        *warn_of_old_ports_in_env(wanted, body.ports),
        *backups.warnings,
    ]
    sentences = [
        *describe_volume_replicas(volumes, may_get_copies=record.protect is None),
        *describe_failover_data_loss(wanted, volumes),
        *describe_storage_pool_use(state, volumes),
        *backups.sentences,
        *describe_unprotected_paths(wanted, storage),
    ]
    return replace(backups, sentences=sentences, warnings=warnings)


async def list_template_stacks(call: Call, *, refresh: bool) -> TemplateStacksAnswer:
    """List the stacks installed from templates that the user may deploy. `refresh` bypasses cached lookups."""
    templates = await call.services.get_or_create_singleton(TemplateCache).list_templates(call, fetches=False)
    offered, stacks, warnings = {each.item.id: each for each in templates}, [], []
    for name in filter(call.identity.get_allowed_namespaces(VIEW_ENV).holds, list_stack_names(call.state)):
        try:
            if (record := load_install_record(call, name)) is None:
                continue
            version, template = record.find_files_version(await load_files(call, name)), offered.get(record.template)
        except ApiError as error:
            warnings.append(f"stack {name}: {error.message}")
            continue
        is_outdated = None if template is None or version is None else version.revision != template.revision
        domain = _find_stack_domain(call.state, name, record)
        stacks.append(TemplateStack(name=name, template=record.template, domain=domain, is_outdated=is_outdated))

    async def add_images(index: int) -> None:
        stack = stacks[index]
        images, problems = await find_newer_images(call, stack.name, refresh=refresh)
        stacks[index] = replace(stack, new_images=None if problems and not images else images)
        warnings.extend(f"stack {stack.name}: {problem}" for problem in problems)

    await run_concurrently_for_each(add_images, range(len(stacks)))
    return TemplateStacksAnswer(stacks, sorted(warnings))


async def _resolve_template(call: Call, body: TemplateInstallBody) -> tuple[Template, str, InstallRecord | None]:
    """Return the requested template, the stack's name, and the stack's record. Raises ApiError."""
    if (body.template_files is None) == (body.template is None):
        raise InvalidRequest("template: expected either the name of a template or `template_files`")
    catalog = call.services.get_or_create_singleton(TemplateCache)
    if body.template_files is None:
        template = await catalog.find_template(call, body.template or "")
    else:
        sent = await trio.to_thread.run_sync(parse_templates, _INLINE_SOURCE, body.template_files)
        if len(sent) != 1:
            raise InvalidRequest(
                f"template_files: expected one template, NAME.yaml or NAME/template.toml, got {len(sent)}"
            )
        template = sent[0]
    stack = body.name or _make_default_stack_name(template)
    call.identity.authorise_in_namespace(VIEW_ENV, stack)
    record = load_install_record(call, stack)
    if record is not None and record.template != template.item.id:
        source, _, name = record.template.partition("/")
        if body.template == name and source != _INLINE_SOURCE:
            # Use the recorded source, since another source may have added a template with that name since.
            template = await catalog.find_template(call, record.template)
        elif name != template.item.name or _INLINE_SOURCE not in (source, template.item.source):
            if _has_apps_or_volumes(call.state, stack):
                raise Conflict(f"name: stack {stack!r} or its data is from template {record.template}: choose another")
            record = None
    if body.revision not in (None, template.revision):
        raise Conflict(f"revision: template {template.item.id} has changed since the plan")
    return template, stack, record


async def _suggest_other_sources(call: Call, template: Template) -> str:
    """Return a hint that suggests same-named templates from other sources, or "" if there are none."""
    known = (
        each.item
        for each in await call.services.get_or_create_singleton(TemplateCache).list_templates(call, fetches=False)
    )
    others = [each.id for each in known if each.name == template.item.name and each != template.item]
    return f"; try {' or '.join(others)}" if others else ""


async def _load_current_stack_files(call: Call, stack: str, record: InstallRecord | None) -> ComposeFiles | None:
    """Return the stack's current files, or None if it does not exist.

    Raises Conflict if an install must not change the stack.
    """
    if record is None and _has_apps_or_volumes(call.state, stack):
        raise Conflict(f"name: namespace {stack!r} has apps or volumes that are not from a template: choose another")
    if find_stack_pipeline(call.state, stack) is not None:
        raise Conflict(f"name: stack {stack!r} follows a repository, so change it there, or detach it first")
    own = await load_files(call, stack)
    if own is None and stack_has_workloads_or_source(call.state, stack):
        raise Conflict(f"name: the last deploy of stack {stack!r} came without its files, so its changes would be lost")
    return own


def _cap_permissions_at_record_authors(call: Call, stack: str) -> None:
    for name in STACK_RECORDS:
        limit_to_author_permissions(call, find_secret(call.state, stack, name), stack)


def _has_apps_or_volumes(state: State, stack: str) -> bool:
    return any(list_keys(state, table, stack) for table in ("apps", "volumes"))


def _make_default_stack_name(template: Template) -> str:
    return make_valid_name(re.sub(r"[^a-z0-9_]+", "-", template.item.name.lower()))


def _find_stack_domain(state: State, stack: str, record: InstallRecord) -> str:
    """Return the domain in the stack's install record.

    A cloned stack has a copy of its original's record, so return "" if it does not serve that domain.
    """
    served = (domain for key in list_keys(state, "apps", stack) for domain in state.apps[key].spec.domains)
    return (
        record.domain
        if stack not in state.clones or any(is_within_domain(each, record.domain) for each in served)
        else ""
    )


def _validate_and_normalise_domain(text: str) -> str:
    try:
        domain = validate_domain(normalize_domain_to_ascii(text))
    except ValueError:
        domain = WILDCARD
    if domain.startswith(WILDCARD):
        raise InvalidRequest(f"domain: expected one such as blog.example.com, without scheme and path, got {text!r}")
    return domain


def _validate_variable_values(given: Mapping[str, str], values: TemplateValues) -> None:
    for name, value in given.items():
        if name not in values.variables:
            similar = difflib.get_close_matches(name, values.variables, 3)
            hint = f"; similar ones are {', '.join(similar)}" if similar else ""
            raise InvalidRequest(f"values.{name}: the template has no such variable{hint}")
        if "\0" in value:
            raise InvalidRequest(f"values.{name}: expected text without NUL")


def _warn_of_changed_generated_values(
    values: TemplateValues, record: InstallRecord, stored: Mapping[str, str]
) -> Iterator[str]:
    before, after = {**record.values, **stored}, {**values.plain, **values.secret}
    for name, variable in values.variables.items():
        if variable.is_generated and name in before and before[name] != after[name]:
            yield f"{name} changes, but a program that has stored it at its first start, as databases do, keeps the old"


@contextmanager
def _translate_template_errors(template: Template, *kinds: type[Exception]) -> Iterator[None]:
    """Re-raise errors of the given `kinds` as an InvalidRequest that names the template."""
    try:
        yield
    except kinds as error:
        raise InvalidRequest(f"template {template.item.id}: {str(error).removeprefix('file: ')}") from None


@contextmanager
def _add_port_hint_to_conflicts(state: State, stack: str, wanted: DesiredObjects) -> Iterator[None]:
    try:
        yield
    except* Conflict as errors:
        if not has_port_conflict(state, stack, wanted):
            raise
        advice = "remap the ports that are taken with `ports`, as in `--port OLD=NEW`"
        raise Conflict(f"{to_api_error(errors).message}; {advice}") from None


def _render_template(state: State, template: Template, values: TemplateValues) -> tuple[ProjectDraft, DesiredObjects]:
    """Render the template's unmodified project. This blocks. Raises InvalidRequest."""
    with _translate_template_errors(template, BrokenTemplate, InvalidRequest, TooLarge):
        layout = template.build_project(values)
        return layout, _parse_project(state, values.stack, layout.write(), ExistingObjects()).wanted


def _parse_project(
    state: State,
    stack: str,
    files: ComposeFiles,
    present: ExistingObjects,
    variables: Mapping[str, str] = {},
    secret_values: Mapping[str, str] = {},
) -> _ParsedProject:
    read = read_project(stack, files, present, is_whole=True, stack_variables=variables)
    return _ParsedProject(read, translate_stack(state, read.compose, stack, secret_values=secret_values))


def _describe_initial_logins(
    call: Call, wanted: DesiredObjects, known: TemplateValues, *, is_made: bool
) -> Iterator[TemplateLogin]:
    may_read = call.identity.get_allowed_namespaces(VIEW_VALUES_PERMISSION).holds(known.stack)
    for service, name, text in list_initial_logins(wanted):
        value = known.expand_secret_references(text) if may_read else text
        yield TemplateLogin(service, name, value if is_made and not REFERENCE.search(value) else None)
