"""Renders a stack's desired objects from its source (the objects that its files describe) and its settings."""

from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import OWNER, DeployNote, DesiredObjects
from api.deploy_engine.model.secret_substitution import (
    has_secret_reference,
    list_used_secret_references,
    mount_referenced_secrets,
)
from api.deploy_engine.render.database_passwords import (
    add_database_dependencies,
    mount_database_passwords,
    refuse_copied_passwords,
)
from api.deploy_engine.render.settings import ServiceSettingsApplier
from api.deploy_engine.render.variables import ParsedStackFiles, reinterpolate_objects
from consensus.model.app_spec import STACK_LABEL
from consensus.model.database_variables import DATABASE_PREFIX
from consensus.model.stack_rendering import StoredSource, Unapplied
from consensus.model.stack_settings import StackSettings

NO_FILES = "the cluster cannot read the stack's files again; --service sets a variable immediately"


class Source(Struct, frozen=True, kw_only=True):
    """A stack's objects as its files describe them.

    Secret variables appear as references, whose secrets are not mounted yet.

    Attributes:
        variables: the stack variables with which the files were interpolated.
        labels: the labels of the stack's objects. None for a partial deploy, such as a Helm hook, which gets no
            services from the settings.
        bound: the references whose secrets already exist, because an earlier deploy stored this source.
        frozen: the subset of `bound` whose secrets keep their current values.
    """

    objects: DesiredObjects
    variables: Mapping[str, str] = {}
    labels: Mapping[str, str] | None = None
    bound: frozenset[str] = frozenset()
    frozen: frozenset[str] = frozenset()


class RenderResult(Struct, frozen=True, kw_only=True):
    """The result of `render`.

    Attributes:
        settings: the settings, with the file values that they override recorded in `hidden`. `objects` includes them
            too.
        base: the source's objects with the current stack variables, but without the per-service settings.
        derived: the secrets and config files whose content depends on a variable.
        deferred: the stack variables that take full effect only with the next deploy of the files, each with the
            reason.
        unused: the warnings in `objects` about settings for services that no longer exist.
    """

    objects: DesiredObjects
    settings: StackSettings
    base: DesiredObjects
    derived: frozenset[str]
    deferred: Mapping[str, str]
    unused: tuple[DeployNote, ...]
    unapplied: tuple[Unapplied, ...]


def convert_stored_source(stack: str, stored: StoredSource) -> Source:
    """Convert a stored source into the input of `render`.

    The result has no volumes, policies, secrets or configs, because those already exist.
    """
    objects = DesiredObjects(
        apps=stored.apps,
        jobs=stored.jobs,
        volumes={},
        secrets={},
        configs={},
        unsized=frozenset(stored.unsized),
        notes=(),
    )
    release = {key: text for spec in objects.workloads for key, text in spec.labels.items() if key == OWNER}
    return Source(
        objects=objects,
        variables=stored.variables,
        labels={STACK_LABEL: stack, **release},
        bound=frozenset(list_used_secret_references(objects)),
        frozen=frozenset(stored.frozen),
    )


def render(
    stack: str,
    source: Source,
    settings: StackSettings,
    secret_values: Mapping[str, str],
    *,
    readings: ParsedStackFiles | None = None,
    absent_databases: Collection[str] = (),
) -> RenderResult:
    """Render a stack's desired objects from its source and settings. Raises `TooLarge`.

    Args:
        secret_values: the values of the secret variables, by reference name.
        readings: the stored files, parsed with the old and the current variables. None if they cannot be read, or if no
            stack variable has changed.
        absent_databases: the add-on databases whose URL no service gets, because a partial deploy does not create them.
    """
    base, derived, deferred = _apply_stack_variables(source, settings, readings)
    specs = ServiceSettingsApplier(stack, base, settings)
    if source.labels is not None:
        specs.add_services(source.labels)
    specs.apply_field_patches(is_whole=source.labels is not None)
    specs.add_routes()
    unused = tuple(specs.unused)
    objects = mount_database_passwords(refuse_copied_passwords(specs.to_desired_objects(), settings), settings)
    bound = mount_referenced_secrets(objects, secret_values, existing=source.bound, frozen=source.frozen)
    specs = ServiceSettingsApplier(stack, bound, specs.settings, keeps_hidden=True)
    specs.apply_variables_and_sizing(absent_databases)
    named = {name: value for name, value in secret_values.items() if name in specs.references}
    objects = mount_referenced_secrets(
        mount_database_passwords(specs.to_desired_objects(), settings), named, frozen=source.frozen
    )
    objects = add_database_dependencies(objects, specs.settings, absent_databases)
    generated = objects.secrets.keys() - base.secrets.keys()
    unapplied = [*specs.list_unserved_domains(), *specs.list_orphaned_settings()]
    unapplied += (Unapplied(kind="variable", name=name) for name in deferred)
    return RenderResult(
        objects=objects,
        settings=specs.settings,
        base=base,
        derived=frozenset({*derived, *generated}),
        deferred=deferred,
        unused=unused,
        unapplied=tuple(sorted(unapplied)),
    )


def _apply_stack_variables(
    source: Source, settings: StackSettings, readings: ParsedStackFiles | None
) -> tuple[DesiredObjects, set[str], dict[str, str]]:
    """Apply the current stack variables to the source.

    Return the resulting objects, the secrets and config files that depend on a variable, and the variables that take
    full effect only with the next deploy.
    """
    old, new = source.variables, settings.interpolation_variables
    changed = sorted(name for name in {*old, *new} if old.get(name) != new.get(name))
    # Most files never name a database's variables, so these do not count as pending.
    changed = [name for name in changed if not name.startswith(DATABASE_PREFIX)]
    if readings is None:
        return source.objects, set(), dict.fromkeys(changed if source.objects.workloads else (), NO_FILES)
    # A stored source has no contents of its own, and its volumes exist.
    original = readings.original
    base = replace(source.objects, secrets=original.secrets, configs=original.configs)
    base, conflicts = reinterpolate_objects(
        base, replace(readings, present=replace(readings.present, volumes=original.volumes))
    )
    reason = f"the last deploy has read the files of {', '.join(conflicts)} differently than the cluster does"
    deferred = {**dict.fromkeys(changed if conflicts else (), reason), **readings.deferred}
    return base, set(_list_interpolated_contents(readings)), deferred


def _list_interpolated_contents(readings: ParsedStackFiles) -> Iterator[str]:
    old, new = readings.original, readings.present
    for before, after in ((old.secrets, new.secrets), (old.configs, new.configs)):
        yield from (name for name, each in after.items() if each != before.get(name) or has_secret_reference(each))
