"""Prepares a one-off container of a compose project's service, as `docker compose run` does.

The service's dependencies are created, updated or started. The deployed service itself and all other services are left
unchanged.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Any, Literal

import trio
from msgspec import Struct, to_builtins
from msgspec.structs import replace

from api.deploy_engine.check.old_copies import check_planned_host_paths
from api.deploy_engine.check.second_writers import check_writers
from api.deploy_engine.commit.execution import DeployedObject, execute_plan
from api.deploy_engine.deploying import check_deploy_allowed, prepare_plan
from api.deploy_engine.model.decrypted import DecryptedValues
from api.deploy_engine.model.desired_state import DesiredObjects, Owner
from api.deploy_engine.model.secret_substitution import Variables
from api.deploy_engine.plan.stages import DeployPlan
from api.deploy_engine.rendering import Provenance, render_files_with_settings
from api.deploy_engine.settings.secret_variable_access import authorize_and_select_secret_values
from api.deploy_engine.settings.store import load_settings_for_next_deploy
from api.dispatch.call import Call
from api.http.errors import InvalidRequest
from api.seeded_random import RANDOM
from api.specs.retained_digests import RunningImageDigests
from api.stacks.project_collisions import exempt_other_projects_from_prune
from api.stacks.source.decrypted_values import extract_decrypted_values
from api.views.stack import LABEL
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.mounts import DataMount
from consensus.model.namespace import strip_namespace
from consensus.model.side_container import SETTINGS
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State
from runtime.engine.image_metadata import ImageFacts
lazy from api.formats.compose.translation import translate_stack
lazy from api.stacks.mounts.checking import check_deployed_mounts

_KINDS: Mapping[str, Literal["secret", "config-file"]] = {"secrets": "secret", "config_files": "config-file"}
_DataKey = tuple[str, str]
"""Identifies a secret or a config file as (table, name)."""


class OneOffBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to prepare a one-off container for a service.

    Attributes:
        compose: the whole project, as for a deploy.
        service: the service's name in the project.
        decrypted: the values in `compose` that came from encrypted files.
        dependencies: whether to create, update and start the services that it depends on.
        pull: whether to resolve the image tags of the service and its dependencies again.
        inspect: whether to read the entrypoint and the command of the image.
    """

    compose: dict[str, Any]
    service: str
    decrypted: DecryptedValues = []
    dependencies: bool = True
    pull: bool = False
    inspect: bool = False


class OneOffAnswer(Struct, frozen=True, kw_only=True):
    """The spec of a one-off container, which can run once the apps in `objects` are up.

    Attributes:
        spec: the service as a deploy of the project would run it. Send the fields that you need to `POST /deploy`,
            under another name and without the labels.
        objects: the dependencies, and the volumes, secrets and config files that they and the service need.
        temporary: temporary copies of changed secrets and config files whose originals deployed services still use.
            Only `spec` uses the copies, so delete them after its container ends.
        image_entrypoint, image_command: the image's entrypoint and command, if `inspect` was set; empty if the image
            has none or cannot be read.
    """

    spec: dict[str, Any]
    objects: list[DeployedObject]
    temporary: list[DeployedObject]
    warnings: list[str]
    image_entrypoint: list[str]
    image_command: list[str]


async def prepare_one_off_container(
    call: Call, stack: str, body: OneOffBody, secret_variables: Variables
) -> OneOffAnswer:
    """Deploy a service's dependencies and data, and return the spec of its one-off container.

    Raises ApiError, in which case nothing was changed.
    """
    values = authorize_and_select_secret_values(call, stack, body.compose, secret_variables)
    whole = await trio.to_thread.run_sync(
        lambda: translate_stack(call.state, body.compose, stack, secret_values=values)
    )
    if whole.refusals:
        raise InvalidRequest("; ".join(map(str, whole.refusals)))
    mounts = await check_deployed_mounts(call, stack, body.compose, whole, None)
    settings = load_settings_for_next_deploy(call, stack)
    whole, _ = exempt_other_projects_from_prune(call.state, stack, replace(whole, settings=settings), is_asked=True)
    service = body.service.lower()
    own = next((spec for spec in whole.workloads if service in (each.name for _, each in spec.containers)), None)
    if own is None:
        raise InvalidRequest(f"service: expected one that the project runs, got {body.service[:80]!r}")
    needed = _list_dependencies(whole, own) if body.dependencies else set()
    decrypted, _ = await extract_decrypted_values(call, stack, body.compose, None, body.decrypted)
    variables, seen = [*decrypted.items(), *secret_variables], check_deploy_allowed(call, stack)
    # The request does not report which variables it used, but all clients since 0.7.0 use references.
    provenance = Provenance(referenced=settings.secret_variables)
    whole = await render_files_with_settings(
        call, stack, replace(whole, notes=()), variables, provenance, labels=None, prune=False
    )
    # The service is planned, too, so that it gets the image that a deploy would give it.
    chosen = replace(_select_workloads(whole, {own.name, *needed}), starts=True, pulls=body.pull)
    plan, warnings = await prepare_plan(call, stack, chosen, seen, owner=Owner(LABEL, stack))
    await check_planned_host_paths(call, plan, mounts.records)

    spec = _extract_service_as_app(plan, own.name, service)
    if own.sidecars:
        warnings.append(f"{service} gets a network of its own, and not that of the services with which it shares one")
    wanted, spec, temporary = _use_temp_copies_of_shared_data(
        plan, _select_workloads(plan.wanted, needed, also=[spec]), spec, warnings
    )
    # Skip volume updates, which would restart the deployed services that use the volumes.
    planned = await trio.to_thread.run_sync(plan.replan, wanted)
    warnings += await trio.to_thread.run_sync(check_writers, plan.state, stack, planned, wanted.project)
    planned = [each for each in planned if (each.kind, each.verb) != ("volume", "update")]
    done = await execute_plan(call, planned, {}, mounts.records)
    facts = (await call.deps.inspect_image(spec.pinned_image, stack) if body.inspect else None) or ImageFacts()
    return OneOffAnswer(
        spec=to_builtins(spec),
        objects=done.objects,
        temporary=[DeployedObject(kind=_KINDS[table], name=name, change="create") for table, name in temporary],
        warnings=[*map(str, plan.wanted.notes), *warnings, *done.warnings],
        image_entrypoint=list(facts.entrypoint),
        image_command=list(facts.command),
    )


def _list_dependencies(wanted: DesiredObjects, spec: AppSpec | JobSpec) -> set[str]:
    found, unvisited = set[str](), [spec]
    while unvisited:
        new = ({each.app for each in unvisited.pop().depends_on} & wanted.apps.keys()) - found - {spec.name}
        found |= new
        unvisited += [wanted.apps[name] for name in new]
    return found


def _list_secrets_and_configs(specs: Iterable[WorkloadSpec]) -> set[_DataKey]:
    found = set[_DataKey]()
    for spec in specs:
        found |= {
            (table, mount.name)
            for table in _KINDS
            for mount in secret_and_config_usage.list_secret_or_config_mounts(spec, table)
        }
        found |= {("secrets", name) for name in secret_and_config_usage.list_basic_auth_secrets(spec)}
    return found


def _select_workloads(
    wanted: DesiredObjects, names: Collection[str], also: Iterable[WorkloadSpec] = ()
) -> DesiredObjects:
    """Narrow `wanted` to the named apps and jobs, and the data that they and the specs in `also` need."""
    specs = [*(spec for spec in wanted.workloads if spec.name in names), *also]
    data, volumes = _list_secrets_and_configs(specs), {mount.name for spec in specs for mount in spec.all_volume_mounts}
    return replace(
        wanted,
        apps={name: spec for name, spec in wanted.apps.items() if name in names},
        jobs={name: spec for name, spec in wanted.jobs.items() if name in names},
        volumes={name: volume for name, volume in wanted.volumes.items() if name in volumes},
        volume_policies={name: policy for name, policy in wanted.volume_policies.items() if name in volumes},
        external=wanted.external & volumes,
        secrets={name: each for name, each in wanted.secrets.items() if ("secrets", name) in data},
        configs={name: each for name, each in wanted.configs.items() if ("config_files", name) in data},
    )


def _extract_service_as_app(plan: DeployPlan, workload: str, service: str) -> AppSpec:
    """Return the container `service` of a planned app or job as a standalone app, with its image digest."""
    planned, state = plan.wanted.apps.get(workload) or plan.wanted.jobs[workload], plan.state
    key = find_or_make_row_key(make_namespace_lookup(state, "apps", "jobs"), plan.stack, workload)
    running: list[WorkloadSpec] = [state.jobs[key].spec] if key in state.jobs else []
    running += [find_target_spec(state, state.apps[key])] if key in state.apps else []
    spec = RunningImageDigests(state, running).pin_to_running(
        planned.task_spec if isinstance(planned, JobSpec) else planned
    )
    side = next((each for each in spec.sidecars if each.name == service), spec)
    return replace(spec, sidecars=[], **{name: getattr(side, name) for name in SETTINGS})


def _use_temp_copies_of_shared_data(
    plan: DeployPlan, wanted: DesiredObjects, spec: AppSpec, warnings: list[str]
) -> tuple[DesiredObjects, AppSpec, list[_DataKey]]:
    """Avoid updating the secrets and config files whose change would restart services outside `wanted`.

    Instead, the one-off container's `spec` is changed to mount temporary copies that hold the new values.
    """
    renewed = {(each.kind, each.name) for each in plan.changes if each.verb == "update"}
    contents = {"secrets": dict(wanted.secrets), "config_files": dict(wanted.configs)}
    of_service, of_dependencies, suffix = (
        _list_secrets_and_configs([spec]),
        _list_secrets_and_configs(wanted.workloads),
        RANDOM.randbytes(4).hex(),
    )
    copies: dict[_DataKey, str] = {}
    for table, name in sorted(each for each in of_service | of_dependencies if (_KINDS[each[0]], each[1]) in renewed):
        if not (others := sorted(_list_workloads_using_data(plan.state, plan.stack, table, name) - wanted.apps.keys())):
            continue
        content = contents[table].pop(name)
        if (table, name) in of_service:
            copies[table, name] = f"run-{suffix}-{len(copies)}"
            contents[table][copies[table, name]] = content
        if (table, name) in of_dependencies:
            warnings.append(
                f"the dependencies keep the deployed value of {_KINDS[table]} {name}, because {others[0]} uses it, too;"
                " a deploy changes it for all"
            )

    def remount(table: str, mount: DataMount) -> DataMount:
        if (table, mount.name) in copies:
            target = None if mount.env else mount.path("secret" if table == "secrets" else "config")
            mount = replace(mount, name=copies[table, mount.name], target=target)
        # A deploy during the run must not start the command again.
        return replace(mount, on_change="none")

    wanted = replace(wanted, secrets=contents["secrets"], configs=contents["config_files"])
    return (
        wanted,
        secret_and_config_usage.transform_secret_and_config_mounts(spec, remount),
        [(table, copy) for (table, _), copy in copies.items()],
    )


def _list_workloads_using_data(state: State, stack: str, table: str, name: str) -> set[str]:
    return set(
        map(
            strip_namespace,
            secret_and_config_usage.list_users(
                state, table, find_or_make_row_key(make_namespace_lookup(state, table), stack, name)
            ),
        )
    )
