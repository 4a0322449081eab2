"""Evaluates container images against security policies. The state machine and the API share these functions."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from msgspec import Struct

from consensus.commands import (
    AnyCommand,
    Batch,
    BeginMajorUpgrade,
    CreateDeployment,
    CreateJob,
    DeployApp,
    ExecuteDeployment,
    UpdateJob,
)
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Change
from consensus.model.image import image_fields, pinned
from consensus.model.image_pin import list_strategy_images
from consensus.model.image_scan import LOCAL, ImageScan, ImageVulnerability, registry_of, scan_key
from consensus.model.security_policy import BUILT_IN, DEFAULT, SecurityPolicy
from consensus.model.update_strategy import Strategy
from consensus.model.workload import WorkloadSpec
from consensus.store.state import State

_MAX_SHOWN = 3


class PolicyViolation(Struct, frozen=True):
    """A policy violation by an image. `blocks` is whether the image is refused, rather than only warned about."""

    policy: str
    text: str
    blocks: bool


def list_namespace_security_policies(state: State, namespace: str) -> list[SecurityPolicy]:
    """Return the policies that apply to `namespace`, sorted by id. `default` applies only if no other does."""
    own = [
        policy
        for _, policy in sorted(state.image_policies.items())
        if policy.id != DEFAULT and (not policy.namespaces or namespace in policy.namespaces)
    ]
    if own:
        return own
    default = state.image_policies.get(DEFAULT, BUILT_IN)
    return [default] if not default.namespaces or namespace in default.namespaces else []


def list_images(spec: WorkloadSpec, strategy: Strategy | None = None) -> list[str]:
    """Return the images of the spec's containers, hooks and A/B variants, pinned to digests where known."""
    images = [spec.pinned_image, *(pinned(side.image, side.image_digest) for side in spec.side_containers)]
    own = spec.update_strategy if isinstance(spec, AppSpec) else None
    return list(dict.fromkeys([*images, *list_strategy_images(strategy or own)]))


def drop_ignored_findings(
    policy: SecurityPolicy, findings: Iterable[ImageVulnerability], now_s: float
) -> list[ImageVulnerability]:
    """Return the findings that the policy does not ignore."""
    accepted = {exception.id.upper() for exception in policy.exceptions if exception.holds(now_s)}
    return [
        finding
        for finding in findings
        if finding.id.upper() not in accepted and (finding.fixable or not policy.ignore_unfixed)
    ]


def find_violations(
    policy: SecurityPolicy, registry: str, scan: ImageScan | None, now_s: float
) -> Iterator[PolicyViolation]:
    """Yield the policy's violations by an image from `registry`. `scan` is the image's latest scan result."""
    allowed = [host.lower() for host in policy.allowed_registries]
    if allowed and registry not in allowed:
        text = f"its registry, {registry}, is not one of {', '.join(policy.allowed_registries)}"
        yield PolicyViolation(policy.id, text, policy.enforce)
    if scan is None:
        if policy.unscanned == "block":
            yield PolicyViolation(policy.id, "it was not scanned", policy.enforce)
        return
    found = drop_ignored_findings(policy, scan.findings, now_s)
    blocked_from = policy.min_blocked_severity
    blocking = [] if blocked_from is None else [one for one in found if one.severity >= blocked_from]
    excess = blocking or [one for one in found if one.severity > policy.max_allowed_severity]
    if excess:
        yield PolicyViolation(policy.id, describe_findings(excess), policy.enforce and bool(blocking))
    if scan.unidentified is not None and scan.is_partial and policy.unscanned == "block":
        text = f"{scan.unidentified.describe()}; `hivemind image scan` says how to get the database"
        yield PolicyViolation(policy.id, text, policy.enforce)


def describe_findings(findings: Sequence[ImageVulnerability]) -> str:
    """Describe findings, as in "it has 12 vulnerabilities, such as CVE-2023-4911 (High)"."""
    worst = sorted(findings, key=lambda one: (-one.severity, not one.fixable, one.id))[:_MAX_SHOWN]
    names = ", ".join(f"{one.id} ({one.severity.display_name})" for one in worst)
    if len(findings) == 1:
        return f"it has the vulnerability {names}"
    return f"it has {len(findings)} vulnerabilities{', such as' if len(findings) > _MAX_SHOWN else ':'} {names}"


def list_image_policy_violations(
    state: State, images: Iterable[str], namespace: str, now_s: float, *, scans: Mapping[str, ImageScan] = {}
) -> Iterator[tuple[str, PolicyViolation]]:
    """Yield (image, violation) for each violation of the policies of `namespace`.

    `scans` holds scan results that `state` may not have yet, by `scan_key`.
    """
    policies = list_namespace_security_policies(state, namespace)
    for image in images:
        scan = scans.get(scan_key(image)) or state.image_scans.get(scan_key(image))
        # An image that was pushed to the cluster also has a digest, but does not come from an external registry.
        registry = LOCAL if state.find_registry_image(image, namespace) is not None else registry_of(image)
        for policy in policies:
            for objection in find_violations(policy, registry, scan, now_s):
                yield image, objection


def describe_violation(image: str, objection: PolicyViolation) -> str:
    """Format a policy violation as a message."""
    name, at, _ = image.partition("@")
    verb = "refuses" if objection.blocks else "warns of"
    return f"security policy {objection.policy!r} {verb} image {name if at else image}: {objection.text}"


class IntroducedImages(Struct, frozen=True):
    """The images that a command introduces to an app or job in `namespace`."""

    namespace: str
    images: list[str]


def list_introduced_images(state: State, command: AnyCommand) -> Iterator[IntroducedImages]:
    """Yield the images that must be checked against the policies when `command` is applied."""
    match command:
        case Batch():
            for part in command.commands:
                yield from list_introduced_images(state, part)
        case DeployApp(spec=spec) | CreateJob(spec=spec):
            yield IntroducedImages(spec.namespace, list_images(spec))
        case UpdateJob(spec=spec):
            yield IntroducedImages(spec.namespace, find_new_images(state, spec.name, list_images(spec)))
        case CreateDeployment(app=name, change=change, strategy=strategy):
            yield from _list_changed_images(state, name, change, strategy)
        case BeginMajorUpgrade(app=name, to=to):
            yield from _list_changed_images(state, name, Change(**image_fields(to)), None)
        case ExecuteDeployment(deployment_id=deployment_id) if deployment_id in state.deployments:
            deployment = state.deployments[deployment_id]
            yield from _list_changed_images(state, deployment.app, deployment.change, deployment.strategy)


def _list_changed_images(
    state: State, name: str, change: Change, strategy: Strategy | None
) -> Iterator[IntroducedImages]:
    app = state.apps.get(name)
    if app is None:
        return
    if change.spec is not None:
        images = list_images(change.spec, strategy)
    else:
        own = [] if change.image is None else [pinned(change.image, change.image_digest)]
        images = [*own, *list_strategy_images(strategy)]
    yield IntroducedImages(app.spec.namespace, find_new_images(state, name, images))


def find_new_images(state: State, name: str, images: Iterable[str]) -> list[str]:
    """Return the `images` that are not already used by the job `name` or by a kept revision of the app `name`."""
    app, job = state.apps.get(name), state.jobs.get(name)
    specs: list[WorkloadSpec | None] = [] if job is None else [job.spec]
    specs += [] if app is None else [state.specs.get((app.name, entry.revision)) for entry in app.history]
    known = {scan_key(image) for spec in specs if spec is not None for image in list_images(spec)}
    return [image for image in images if scan_key(image) not in known]
