"""Keeps a stack's current secrets through a rollback, or names those that the rollback returns to an earlier value.

A rollback can bring an earlier value back in three ways: through the settings, through the secret versions that the
restored specs pin, and through the decrypted values that are stored with the files. With `keep_secrets`,
`keep_secret_settings` handles the first, this module the second, and `plan_restore_files` the third.
"""

import math
from collections.abc import Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.decrypted import NAME_PREFIX
from api.deploy_engine.model.desired_state import ComposeContent
from api.deploy_engine.model.secret_substitution import is_secret_variable_mount, make_secret_variable_mount
from api.deploy_engine.plan.changes import convert_pinned_versions_for_request, to_request_spec
from api.deploy_engine.render.settings import map_generated_secrets
from api.deploy_engine.rollback.job_mount_versions import pin_scheduled_jobs
from api.deploy_engine.settings.rollback_merge import list_changed_secret_variables
from api.deploy_engine.settings.secret_rows import find_secret
from api.deploy_engine.settings.store import translate_secret_unavailable
from api.dispatch.call import Call
from api.http.errors import Conflict, InvalidRequest
from api.specs.secret_comparison import secret_has_value
from api.specs.stored_input_guard import limit_to_author_permissions
from api.stacks.source.stored_stack import StoredStackRenderer
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.apply.stack_objects import list_stack_members
from consensus.model.app_spec import AppSpec
from consensus.model.mounts import DataMount
from consensus.model.namespace import strip_namespace
from consensus.model.secret_references import PREFIX, VARIABLES_SECRET
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import StackDeploy
from consensus.model.stack_settings import StackSettings
from consensus.queries.apps.dependencies import was_one_shot
from consensus.queries.apps.secret_and_config_usage import (
    list_secret_or_config_mounts,
    transform_secret_and_config_mounts,
)
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.store.state import State


class KeptSecrets(Struct, frozen=True):
    """A rollback target that uses the current secrets. `writes` are the secrets that need a new version for that."""

    objects: ReplacedObjects
    writes: Mapping[str, ComposeContent]
    warnings: list[str]


class _RunningSecrets:
    """The secret mounts of a stack's apps, including the new versions that they are about to get."""

    def __init__(self, state: State, stack: str) -> None:
        apps = list(list_stack_members(state, "apps", stack))
        specs = (to_request_spec(state, find_target_spec(state, app)) for app in apps)
        self._mounts = {
            strip_namespace(spec.name): list(list_secret_or_config_mounts(spec, "secrets")) for spec in specs
        }
        servers = (strip_namespace(app.name) for app in apps if not was_one_shot(state, app))
        self._followed = [each for name in servers for each in self._mounts[name] if _follows_updates(each)]

    def find_current(self, service: str, mount: DataMount) -> DataMount:
        """Return `mount` with the secret and the version that are now in its place."""
        own = self._mounts.get(service, [])
        same_place = [each for each in own if _locate(each) == _locate(mount)]
        # Sidecars may have different secrets in the same place.
        found = [each for each in same_place if each.name == mount.name] or same_place
        if not found and mount.has_fixed_version:
            return mount
        others = (each for mounts in self._mounts.values() for each in mounts if not each.has_fixed_version)
        found = found or [each for each in (*own, *others) if each.name == mount.name]
        if not found:
            return _follow_newest_version(mount)
        now = found[0]
        target = mount.target if now.name == mount.name else now.target
        if _follows_updates(now):
            # An interrupted deploy may have given a new version to only some services.
            shared = (each for each in self._followed if each.name == now.name)
            now = max(shared, key=lambda each: each.version or math.inf, default=now)
        return replace(mount, name=now.name, target=target, version=now.version, skipped=now.skipped, pinned=0)


def _follows_updates(mount: DataMount) -> bool:
    return not mount.has_fixed_version and mount.on_change != "none"


def _locate(mount: DataMount) -> str:
    return mount.env or mount.path("secret")


def _follow_newest_version(mount: DataMount) -> DataMount:
    return replace(mount, version=None, skipped=0, pinned=0)


async def keep_current_secrets(
    call: Call, stack: str, objects: ReplacedObjects, earlier: StackSettings, settings: StackSettings
) -> KeptSecrets:
    """Give the rollback target `objects` the current value of every secret. Raises ApiError.

    `earlier` are the settings that `objects` were deployed with, and `settings` those that the rollback stores.
    """
    running = _RunningSecrets(call.state, stack)
    derived, stale = await _render_derived_secrets(call, stack, objects, earlier, settings)

    def convert(service: str, spec: AppSpec) -> AppSpec:
        def keep(table: str, mount: DataMount) -> DataMount:
            if table != "secrets":
                return mount
            return _follow_newest_version(mount) if mount.name in derived else running.find_current(service, mount)

        return transform_secret_and_config_mounts(spec, keep)

    apps = {name: spec and convert(name, spec) for name, spec in objects.apps.items()}
    warnings = [f"{name} keeps its earlier value until the next deploy: {reason}" for name, reason in stale.items()]
    return KeptSecrets(replace(objects, apps=apps), _select_outdated(call, stack, derived), warnings)


def _select_outdated(call: Call, stack: str, contents: Mapping[str, ComposeContent]) -> dict[str, ComposeContent]:
    """Return the secrets that are missing, or whose newest version has another value."""
    return {
        name: each
        for name, each in contents.items()
        if (row := find_secret(call.state, stack, name)) is None
        or not secret_has_value(call, row, (each.content or "").encode())
    }


async def _render_derived_secrets(
    call: Call, stack: str, objects: ReplacedObjects, earlier: StackSettings, settings: StackSettings
) -> tuple[dict[str, ComposeContent], dict[str, str]]:
    """Return the secrets that the target derives from variables, with their contents under `settings`.

    Also returns the secret variables whose current values cannot reach all places that use them, each with the reason.
    """
    if objects.rendering is None:
        generated = map_generated_secrets(settings).items()
        used = {name: ComposeContent(content=text) for name, text in generated if find_secret(call.state, stack, name)}
        return used, {}
    source = objects.rendering.source
    stored = StoredStackRenderer(call.copy_for_next_command(), stack, source, objects.files_version)
    try:
        rendered = await stored.render(settings, has_contents=True)
    except InvalidRequest as error:
        raise Conflict(
            f"the earlier version cannot be deployed with the current secrets: {error.message}. Set what it needs with"
            f" `hivemind env set --secret -n {stack}`, or roll back without --keep-secrets"
        ) from None
    names = rendered.derived - {make_secret_variable_mount(name).name for name in source.frozen}
    derived = {
        name: each for name, each in rendered.objects.secrets.items() if name in names and each.encoding == "text"
    }
    changed = set(list_changed_secret_variables(earlier, settings))
    if earlier.all_variables != settings.all_variables or _select_outdated(call, stack, derived):
        # The earlier files have never passed admission with these values.
        stored.cap_permissions_at_input_authors(call, settings)
        limit_to_author_permissions(call, find_secret(call.state, stack, VARIABLES_SECRET), stack)
    reasons = {**rendered.deferred, **await stored.find_unupdatable_secrets(earlier, settings)}
    # The secret of a frozen reference keeps the version that runs.
    stale = {name: text for name, text in reasons.items() if name in changed and PREFIX + name not in source.frozen}
    return derived, stale


def _list_reverted_mounts(call: Call, stack: str, objects: ReplacedObjects) -> Iterator[DataMount]:
    """Yield the secret mounts that have another value in `objects` than now."""
    state, running = call.state, _RunningSecrets(call.state, stack)

    def read(mount: DataMount) -> bytes | None:
        row = find_secret(state, stack, mount.name)
        if row is None or (version := mount.version or row.version) not in row.versions:
            return None
        with translate_secret_unavailable():
            return call.deps.secret_values.open(state, row.name, version)

    for service, spec in objects.apps.items():
        restored = spec and convert_pinned_versions_for_request(state, spec)
        for mount in list_secret_or_config_mounts(restored, "secrets") if restored else ():
            if (now := running.find_current(service, mount)) != mount and read(now) != read(mount):
                yield mount
    for service, job in pin_scheduled_jobs(state, stack, objects).items():
        if job is not None and (row := find_row_by_name(state, "jobs", stack, service)) is not None:
            present = {
                each.name: each for each in list_secret_or_config_mounts(to_request_spec(state, row.spec), "secrets")
            }
            for mount in list_secret_or_config_mounts(job, "secrets"):
                if (now := present.get(mount.name, mount)) != mount and read(now) != read(mount):
                    yield mount


def warn_of_reverted_secrets(
    call: Call, stack: str, objects: ReplacedObjects, restored: StackSettings, today: StackSettings
) -> list[str]:
    """Name the secrets that a rollback to `objects` and the `restored` settings changes. Raises ApiError."""
    # The secrets of service variables have no readable names, and are found through the settings.
    mounts = (each for each in _list_reverted_mounts(call, stack, objects) if not each.name.startswith("setting."))
    return _format_warning({*list_changed_secret_variables(restored, today), *map(_describe_mount, mounts)})


def warn_of_secrets_in_commit(call: Call, row: StackDeploy) -> list[str]:
    """Name the secrets that change if the commit of `row` is built again with the current variables.

    These are the values that the commit itself contains. Raises ApiError.
    """
    own = row.objects.rendering.source.secrets if row.objects.rendering else {}
    mounts = _list_reverted_mounts(call, row.stack, row.objects)
    return _format_warning({_describe_mount(each) for each in mounts if each.name in own or _is_decrypted(each)})


def _is_decrypted(mount: DataMount) -> bool:
    return (mount.env or "").startswith(PREFIX + NAME_PREFIX)


def _describe_mount(mount: DataMount) -> str:
    if not is_secret_variable_mount(mount):
        return f"secret {mount.name}"
    name = (mount.env or "").removeprefix(PREFIX)
    return f"{name.removeprefix(NAME_PREFIX)} (SOPS)" if _is_decrypted(mount) else name


def _format_warning(names: set[str]) -> list[str]:
    advice = "--keep-secrets prevents that in a rollback without data"
    text = f"these secrets return to an earlier value: {', '.join(sorted(names))}; {advice}"
    return [text] * bool(names)
