"""Converts deploy plans into the stored records of a stack's deploy history. Does no I/O."""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from api.admission.host_access.privileged_containers import RequestAuthor
from api.deploy_engine.plan.changes import PlannedChange
from api.deploy_engine.plan.stages import DeployPlan, FirstStage
from api.deploy_engine.settings.variable_secrets import find_referenced_secrets
from consensus.apply.manual_changes import list_changed_fields, unpin_secret_and_config_versions
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.commands import BeginStackDeploy, SetStackRendering
from consensus.log.feature_levels import STORED_DECISIONS, STORED_SOURCES
from consensus.model.namespace import strip_namespace
from consensus.model.ownership import Person
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import DeployAuthor, DeploySource, ObjectChange, StackDeploy
from consensus.model.stack_rendering import Rendering, Unapplied
from consensus.model.workload import WorkloadSpec
from consensus.queries.deploys.stack_deploys import find_newest_deploy
from consensus.queries.volumes.data_holds import list_apps_under_data_hold
from consensus.store.state import State

MEMBER_KINDS = {"app": "apps", "job": "jobs", "network-policy": "policies"}
"""The kinds of objects that a rollback restores, mapped to their field names in `DesiredObjects` and
`ReplacedObjects`.
"""
_IMAGE_FIELDS = ("image_digest", "image_architectures")


def make_deploy_record(
    plan: DeployPlan,
    author: RequestAuthor,
    source: DeploySource,
    *,
    deferred: Sequence[PlannedChange] = (),
    **fields: Any,
) -> StackDeploy:
    """Build the record of the stack's next deploy. `fields` are additional fields of the record."""
    identity, newest = author.identity, find_newest_deploy(plan.state, plan.stack)
    run = None if identity.run is None else plan.state.pipeline_runs.get(identity.run.id)
    if run is not None:
        commit = "" if run.commit is None else run.commit.hash
        source = DeploySource(kind="git", commit=commit, pipeline=run.pipeline, run_id=run.id)
        config = plan.state.pipelines[run.pipeline].spec.stack_config
        # A rollback may have used the location of an earlier deploy.
        if config is not None and run.reason != "rollback" and plan.state.feature_level >= STORED_DECISIONS:
            source = replace(source, path=config.path, files=tuple(config.files))
    person = Person(user_id=identity.user_id, key_id=identity.key_id or "")
    settings = plan.wanted.settings if plan.state.feature_level >= STORED_DECISIONS else None
    secrets = [] if settings is None else find_referenced_secrets(plan.state, plan.stack, settings)
    return StackDeploy(
        stack=plan.stack,
        number=1 if newest is None else newest.number + 1,
        author=DeployAuthor(person=person, username=identity.username, rights=author.permission_level),
        source=source,
        changes=describe_changes(plan.state, plan.changes, deferred),
        unsized=tuple(sorted(plan.wanted.unsized)),
        secret_versions={each.name: each.version for each in secrets},
        **fields,
    )


def make_begin_deploy_command(
    plan: DeployPlan, row: StackDeploy, pending: Sequence[PlannedChange] = ()
) -> BeginStackDeploy:
    """Return the command that stores the deploy record `row`. `pending` are the changes left for a later batch."""
    objects: dict[str, dict[str, Any]] = {field: {} for field in MEMBER_KINDS.values()}
    for each in pending:
        field = MEMBER_KINDS[each.kind]
        objects[field][each.name] = getattr(plan.wanted, field).get(each.name)
    newest = find_newest_deploy(plan.state, plan.stack)
    return BeginStackDeploy(
        row=row,
        pending=ReplacedObjects(
            apps=objects["apps"],
            jobs=objects["jobs"],
            policies=objects["policies"],
            completed=sorted(plan.wanted.completed),
            rendering=_find_applied_rendering(plan) if plan.state.feature_level >= STORED_SOURCES else None,
        ),
        previous_version=0 if newest is None else newest.version,
    )


def plan_rendering_write(plan: DeployPlan, first: FirstStage | None = None) -> list[SetStackRendering]:
    """Return the command that stores the plan's rendered specs, or only the part that its `first` stage applies."""
    state, rendering = plan.state, _find_applied_rendering(plan)
    if state.feature_level < STORED_SOURCES:
        return []
    if rendering is not None and first is not None:
        early = {name: spec for name, spec in first.wanted.apps.items() if spec is not plan.wanted.apps[name]}
        apps = {
            name: replace(spec, routes=early[name].routes, ports=early[name].ports) if name in early else spec
            for name, spec in rendering.apps.items()
        }
        obsolete = sorted({each.name for each in first.deferred if each.verb == "delete"})
        rendering = replace(rendering, apps=apps, obsolete=tuple(obsolete))
    return [SetStackRendering(plan.stack, rendering)]


def describe_changes(
    state: State, planned: Sequence[PlannedChange], deferred: Sequence[PlannedChange] = ()
) -> tuple[ObjectChange, ...]:
    """Return one change summary per object.

    Unchanged objects are included only if they are apps or jobs, whose health the deploy monitors.
    """
    later, found = {(each.kind, each.name) for each in deferred}, dict[tuple[str, str], ObjectChange]()
    for each in planned:
        # A job may be deleted and created again, or be updated and then run.
        if each.verb == "run" or (each.verb == "none" and each.kind not in ("app", "job")):
            continue
        found[each.kind, each.name] = ObjectChange(
            kind=each.kind,
            name=strip_namespace(each.name),
            change=each.verb,
            is_deferred=(each.kind, each.name) in later,
            image="" if each.spec is None else each.spec.image,
            fields=_list_changed_fields(state, each),
        )
    return tuple(found.values())


def _list_changed_fields(state: State, planned: PlannedChange) -> tuple[str, ...]:
    if not (isinstance(planned.before, WorkloadSpec) and isinstance(planned.after, WorkloadSpec)):
        return ()
    before, after = to_user_facing_spec(state, planned.before), planned.after
    if not after.image_digest:
        before = replace(before, image_digest="", image_architectures=after.image_architectures)
    names = (name for name in after.__struct_fields__ if getattr(before, name) != getattr(after, name))
    return tuple(dict.fromkeys("image" if name in _IMAGE_FIELDS else name for name in names))


def _find_applied_rendering(plan: DeployPlan) -> Rendering | None:
    """Return the plan's rendered specs, with the running spec for each app that is on hold.

    The cluster does not replace the containers of a held database (`consensus.queries.volumes.data_holds`), so its
    skipped update is marked as pending. Otherwise the held app's faulty spec would count as a manual change, which
    settings changes preserve and rollbacks restore.
    """
    state, rendering = plan.state, plan.wanted.rendering
    for app in map(state.apps.__getitem__, list_apps_under_data_hold(state)):
        name = strip_namespace(app.name)
        if rendering is None or app.spec.namespace != plan.stack or name not in rendering.apps:
            continue
        running = unpin_secret_and_config_versions(to_user_facing_spec(state, app.spec, pins=True))
        if fields := list_changed_fields(running, rendering.apps[name]):
            unapplied = {*rendering.unapplied, Unapplied(kind="update", service=name, name=", ".join(fields))}
            rendering = replace(rendering, apps=rendering.apps | {name: running}, unapplied=tuple(sorted(unapplied)))
    return rendering
