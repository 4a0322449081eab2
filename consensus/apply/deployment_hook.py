"""Starts and stops deployment hooks: one-off commands that run around a rollout or rollback.

Each hook is stored as a run owned by the deployment, so that its logs survive changes to the app.
"""

from msgspec.structs import replace

from consensus.apply import job_run as runs
from consensus.apply.draft import Draft
from consensus.log.feature_levels import PATIENT_ROLLOUTS
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Deployment, HookRun
from consensus.model.deployment_hook import Hook
from consensus.model.image import image_fields
from consensus.model.job_run import JobRunStatus
from consensus.model.mounts import VolumeMount
from consensus.model.namespace import split

_FORMER_TIMEOUT_S = 600.0
"""Version 0.5's default hook timeout, kept so that nodes of all versions apply an entry with the same result."""
_REPLICA_ONLY_FIELDS = (
    "health_check",
    "startup_check",
    "readiness_check",
    "entrypoint",
    "post_start",
    "pre_stop",
    "ports",
    "service",
    "depends_on",
    "update_strategy",
    "min_available",
    "reschedule_after",
    "autoscale",
)
"""The app spec fields that concern only replicas, and are reset to their defaults for a hook."""


def begin_hook(draft: Draft, app: App, deployment: Deployment, name: str) -> Deployment:
    """Begin the run of the hook `name`, which the deployment's strategy must have."""
    hooks = deployment.strategy.hooks
    hook = None if hooks is None else hooks.get_by_name(name)
    assert hook is not None, f"{deployment.id} has no hook {name}"
    revision = deployment.old_revision if name == "rollback" else deployment.new_revision
    spec = _make_hook_spec(draft.state.specs.get((app.name, revision), app.spec), hook, deployment)
    stored = draft.put_spec(spec)
    policy = hook.policy
    if policy.timeout_s is None and draft.state.feature_level < PATIENT_ROLLOUTS:
        policy = replace(policy, timeout_s=_FORMER_TIMEOUT_S)
    run, _ = runs.begin(draft, deployment.id, stored, policy, reason=name, number=len(deployment.hook_runs) + 1)
    return replace(deployment, hook_runs=(*deployment.hook_runs, HookRun(name, run.id)))


def _make_hook_spec(base: AppSpec, hook: Hook, deployment: Deployment) -> AppSpec:
    plain = AppSpec(name=base.name, image=base.image)
    namespace, name = split(base.name)
    base = _without_per_replica_volumes(base)
    where = {"HIVEMIND_APP": name, **({} if namespace is None else {"HIVEMIND_NAMESPACE": namespace})}
    return replace(
        base,
        **{name: getattr(plain, name) for name in _REPLICA_ONLY_FIELDS},
        name=deployment.id,
        **image_fields(base if hook.image is None else hook),
        command=hook.argv,
        args=None,
        replicas=0,
        env={**base.env, "HIVEMIND_DEPLOYMENT": deployment.id, **where, **hook.env},
    )


def _without_per_replica_volumes(spec: AppSpec) -> AppSpec:
    """Return `spec` without its per-replica volumes, which stay with their replicas."""
    if not spec.has_per_replica_volumes:
        return spec

    def shared(mounts: list[VolumeMount]) -> list[VolumeMount]:
        return [mount for mount in mounts if not mount.per_replica]

    spec = replace(spec, volumes=shared(spec.volumes))
    return spec.map_side_containers(lambda side: replace(side, volumes=shared(side.volumes)))


def stop_hooks(draft: Draft, deployment: Deployment, reason: str) -> None:
    """Stop the running hooks of a deployment."""
    for run in draft.state.list_runs(deployment.id):
        if not run.status.finished:
            runs.finish(draft, run, JobRunStatus.STOPPED, reason)
