"""Checks a request's images against the security policies before its command is proposed.

The cluster rejects images when it applies the command. This module first scans any unscanned images that a policy could
reject, and collects the warnings for the response.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence

import trio

from api.deps import Deps
from api.http.errors import SCANNER_RETRY_S, ApiError, Conflict, Unavailable
from consensus.commands import AnyCommand, Batch
from consensus.log.feature_levels import UNIDENTIFIED_ARCHIVES
from consensus.model.image_scan import ImageScan, describe_coverage_gaps, scan_key
from consensus.model.namespace import Reach
from consensus.model.security_policy import SecurityPolicy
from consensus.queries.apps import image_policy
from consensus.queries.apps.image_policy import IntroducedImages
from consensus.store.state import State
from runtime.container_access import GatewayError, ImageNotScanned, ScannerMissing
from runtime.scanning.scan_dispatch import ScanGateway

SCAN_WAIT_S = 20.0
"""How long to wait for scans. Clients wait 30 s for a response, and retry requests that get status 503."""
RETRY_AFTER_S = 5.0


async def check_image_policies(
    deps: Deps, state: State, reach: Sequence[Reach | None], command: AnyCommand, *, may_wait: bool = True
) -> list[str]:
    """Return the policies' warnings about the command's images. If `may_wait`, first wait for missing scans.

    `reach` gives the namespaces whose credentials and policies apply; None means all. For a batch, it may be given per
    command. The cluster rejects commands for other namespaces.

    Raises Unavailable if a policy requires a scan result that is not available yet, and Conflict if the image cannot be
    scanned.
    """
    if not state.image_scans and not state.image_policies:
        return []
    commands = command.commands if isinstance(command, Batch) else [command]
    reaches = reach if len(reach) == len(commands) else [reach[0]] * len(commands)
    parts = [
        part
        for each, allowed in zip(commands, reaches, strict=True)
        for part in image_policy.list_introduced_images(state, each)
        if allowed is None or part.namespace in allowed.namespaces
    ]
    scans = await _scan_unscanned_images(deps.scans, state, parts) if may_wait else {}
    objections = [
        image_policy.describe_violation(image, objection)
        for part in parts
        for image, objection in image_policy.list_image_policy_violations(
            state, part.images, part.namespace, deps.now_s(), scans=scans
        )
        if not objection.blocks
    ]
    return [*objections, *_describe_partial_scans(state, parts, scans)]


def _describe_partial_scans(
    state: State, parts: Iterable[IntroducedImages], scans: Mapping[str, ImageScan]
) -> Iterator[str]:
    """Yield warnings for images that the policies allow although some public libraries may be unscanned."""
    for part in parts:
        policies = image_policy.list_namespace_security_policies(state, part.namespace)
        # Stricter policies report partial scans themselves, unless the cluster cannot record the gap yet.
        is_silent = all(each.unscanned == "allow" for each in policies) or state.feature_level < UNIDENTIFIED_ARCHIVES
        for image in part.images:
            scan = scans.get(scan_key(image)) or state.image_scans.get(scan_key(image))
            if is_silent and scan is not None and scan.is_partial:
                yield from (f"image {image.partition('@')[0]}: {gap}" for gap in describe_coverage_gaps(scan))


async def _scan_unscanned_images(
    gateway: ScanGateway, state: State, parts: Iterable[IntroducedImages]
) -> dict[str, ImageScan]:
    """Scan the images that lack a complete result where a policy is enforced. Return results by `scan_key`."""
    scans: dict[str, ImageScan] = {}
    problems: dict[str, GatewayError] = {}
    wanted: dict[tuple[str, str], SecurityPolicy | None] = {}
    for part in parts:
        enforced = [
            policy for policy in image_policy.list_namespace_security_policies(state, part.namespace) if policy.enforce
        ]
        strict = next((policy for policy in enforced if policy.unscanned == "block"), None)
        missing = [image for image in part.images if enforced and _needs_vulnerability_scan(state, image, strict)]
        wanted |= {(image, part.namespace): strict for image in missing}

    async def scan(image: str, namespace: str) -> None:
        try:
            report = await gateway.scan(image, namespace)
        except GatewayError as error:
            problems[image] = error
        else:
            scans[scan_key(image)] = report.scan

    with trio.move_on_after(SCAN_WAIT_S):
        async with trio.open_nursery() as nursery:
            for image, namespace in wanted:
                nursery.start_soon(scan, image, namespace)
    for (image, _), policy in wanted.items():
        # If a partial result cannot be improved now, the cluster decides with that result.
        has_result = scan_key(image) in scans or (image in problems and scan_key(image) in state.image_scans)
        if policy is not None and not has_result:
            raise _make_unscanned_error(policy, image.partition("@")[0], problems.get(image))
    return scans


def _needs_vulnerability_scan(state: State, image: str, strict: SecurityPolicy | None) -> bool:
    """Return whether the image has no scan, or a partial scan that the policy `strict` would reject.

    A rescan may complete it, since the Java database may have been downloaded in the meantime.
    """
    scan = state.image_scans.get(scan_key(image))
    return scan is None or (scan.is_partial and strict is not None)


def _make_unscanned_error(policy: SecurityPolicy, image: str, problem: GatewayError | None) -> ApiError:
    """Return the error for an unscanned image. `problem` is the scan's failure, or None if it is still running."""
    text = f"security policy {policy.id!r} requires a scan of image {image}"
    if problem is None:
        return Unavailable(f"{text}, which is still running; try again", retry_after_s=RETRY_AFTER_S)
    if isinstance(problem, ImageNotScanned):
        return Conflict(f"{text}: {problem}")
    again_s = SCANNER_RETRY_S if isinstance(problem, ScannerMissing) else RETRY_AFTER_S
    return Unavailable(f"{text}: {problem}", retry_after_s=again_s)
