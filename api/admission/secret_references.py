"""Rejects changes that would pass an unresolved secret reference to a container as literal text.

References that an app or job already has cause only a warning, so that the app or job can still be scaled and updated.
The check runs in the API and not in the state machine, because replaying old Raft log entries must give the same
result, and because secrets are encrypted in the log.
"""

import re
from collections.abc import Iterator

from msgspec.structs import replace

from api.http.errors import Unavailable, UnresolvedReference
from consensus import commands
from consensus.authorization.namespace_scope import NamespaceScope
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Change, DeploymentStatus
from consensus.model.namespace import strip_namespace
from consensus.model.pipeline import Pipeline
from consensus.model.secret import SecretUnavailable
from consensus.model.update_strategy import Strategy
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps import unresolved_secret_references as references
from consensus.queries.apps.secret_and_config_usage import list_users
from consensus.queries.apps.unresolved_secret_references import OpenSecret, UnresolvedSecretReference
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State

_Update = tuple[WorkloadSpec, WorkloadSpec | None]
"""A new spec, and the spec that it replaces, if any."""


def check_secret_references(
    state: State, reach: NamespaceScope, command: commands.AnyCommand, open_secret: OpenSecret
) -> list[str]:
    """Check each spec that `command` would run with `check_spec_references`, and return the warnings."""
    if isinstance(command, commands.Batch):
        return [
            warning for part in command.commands for warning in check_secret_references(state, reach, part, open_secret)
        ]
    if isinstance(command, commands.CreatePipeline | commands.UpdatePipeline):
        pipeline = command.row.spec if isinstance(command, commands.CreatePipeline) else command.spec
        reject_any_secret_reference(pipeline.build_config.build_args, "build_config.build_args")
    warnings: list[str] = []
    for spec, before in _list_spec_updates(state, command):
        # Skip other namespaces: the cluster rejects commands for them, and an error here would reveal their contents.
        if reach.holds(spec.namespace) and (before is None or reach.holds(before.namespace)):
            warnings += check_spec_references(state, spec, before, open_secret)
    return list(dict.fromkeys(warnings))


def check_spec_references(
    state: State, spec: WorkloadSpec, before: WorkloadSpec | None, open_secret: OpenSecret
) -> list[str]:
    """Check `spec` for unresolved secret references.

    References that the previous spec `before` already had cause only a warning, which is returned.

    Raises:
        UnresolvedReference: the spec adds a new unresolved reference.
        Unavailable: this node cannot read a secret that the spec adds.
    """
    found = list(references.find_unresolved_in_fields(spec))
    known = set(map(_make_reference_key, references.find_unresolved_in_fields(before))) if found else set()
    added = [each for each in found if _make_reference_key(each) not in known]
    mounted = set() if before is None else set(references.list_mounted_versions(state, before))
    for version in sorted(set(references.list_mounted_versions(state, spec)) - mounted):
        try:
            added += references.find_unresolved_in_stored_version(state, version, open_secret)
        except SecretUnavailable as error:
            raise Unavailable(str(error)) from None
    if added:
        raise UnresolvedReference(
            f"{references.describe_unresolved(added)}."
            f" {references.suggest_fix_for_standalone_spec(spec.namespace, added)}"
        )
    warning = (
        f"{strip_namespace(spec.name)} keeps the {references.describe_unresolved(found)}; `hivemind alert ls`"
        " shows the fix"
    )
    return [warning] if found else []


def reject_references_in_content(state: State, table: str, key: str, field: str, content: bytes) -> None:
    """Reject references in a new version of a secret or config file, which containers receive without a deploy.

    An unused secret or file is checked only when a container mounts it, because a stack's stored files contain
    references on purpose.
    """
    if any(references.find_unresolved_in_content(content, field)) and list_users(state, table, key):
        reject_any_secret_reference(content.decode(errors="replace"), field)


def reject_any_secret_reference(value: object, place: str) -> None:
    """Raise UnresolvedReference if `value` contains a reference. Use this where references are never expanded."""
    if found := list(references.find_unresolved_in_fields(value, place)):
        raise UnresolvedReference(
            f"{references.describe_unresolved(found)}. {references.suggest_fix_for_unexpandable_fields(found)}"
        )


def _make_reference_key(reference: UnresolvedSecretReference) -> tuple[str, str]:
    """Return a comparison key for a reference, ignoring its index in the innermost list.

    That index changes when a command gets another argument.
    """
    return re.sub(r"\[[0-9]+\]\Z", "", reference.place), reference.variable


def _list_spec_updates(state: State, command: commands.AnyCommand) -> Iterator[_Update]:
    match command:
        case commands.DeployApp() | commands.CreateJob():
            yield command.spec, None
        case commands.UpdateJob() if job := state.jobs.get(command.spec.name):
            yield command.spec, job.spec
        case commands.CreateDeployment() if app := state.apps.get(command.app):
            yield from _list_specs_after_change(app.spec, command.change, command.strategy)
        case commands.ExecuteDeployment() | commands.RollbackDeployment():
            row = state.deployments.get(command.deployment_id)
            if row is None or (app := state.apps.get(row.app)) is None:
                return
            if isinstance(command, commands.ExecuteDeployment):
                if row.status is DeploymentStatus.PENDING:
                    yield from _list_specs_after_change(app.spec, row.change, row.strategy)
            elif row.status is DeploymentStatus.COMPLETED and (old := state.specs.get((row.app, row.old_revision))):
                yield old, app.spec
        case commands.CreatePipeline():
            yield from _list_pipeline_specs(state, command.row)
        case commands.UpdatePipeline() if pipeline := state.pipelines.get(command.name):
            yield from _list_pipeline_specs(state, replace(pipeline, spec=command.spec))


def _list_specs_after_change(before: AppSpec, change: Change, strategy: Strategy | None) -> Iterator[_Update]:
    spec = change.spec or replace(
        before, env={**before.env, **(change.environment or {})}, labels={**before.labels, **(change.labels or {})}
    )
    yield spec, before
    if strategy is not None and strategy.hooks is not None:
        yield replace(spec, update_strategy=strategy), before


def _list_pipeline_specs(state: State, pipeline: Pipeline) -> Iterator[_Update]:
    """Yield the specs that the pipeline's runs would deploy, since those deploys involve no API request."""
    if (config := pipeline.spec.deployment_config) is not None:
        app = state.apps.get(
            find_or_make_row_key(make_namespace_lookup(state, "apps"), pipeline.namespace, pipeline.app)
        )
        before = AppSpec(name=pipeline.app, namespace=pipeline.namespace, image="") if app is None else app.spec
        yield from _list_specs_after_change(before, Change(labels={"environment": config.environment}), config.strategy)
