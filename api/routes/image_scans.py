"""API route that scans container images for vulnerabilities."""

from typing import Annotated

from msgspec import Meta, Struct

from api.deps import ImageUnresolved
from api.dispatch.call import Call, raise_for_problems
from api.http.responses import Response
from api.resources.route import Route
from api.views.image_scan import (
    SeveritiesView,
    VulnerabilityItem,
    count_by_severity,
    list_policy_violations,
    make_vulnerability_item,
)
from consensus.authorization.access import Access
from consensus.encoding.timestamp import format_utc
from consensus.model.image import get_digest_from_reference, pinned
from consensus.model.image_and_env_validation import image_problems
from consensus.model.namespace import Name


class ScanBody(Struct, frozen=True, forbid_unknown_fields=True):
    """An image to scan. `namespace` selects the registry credentials and the security policies that apply."""

    image: Annotated[str, Meta(min_length=1, max_length=512)]
    namespace: Name | None = None


class ScanAnswer(Struct, frozen=True, kw_only=True):
    """The vulnerabilities of an image, the most severe first.

    Attributes:
        compliant: whether the image passes all security policies. `objections` lists any violations.
        image_digest: the image's digest; null if the image is not from a registry.
        node_id: the node that scanned the image.
        database_updated_at: when the vulnerability database was built.
        system: the Linux distribution in the image; empty if there is none.
        packages: the number of recognised packages.
        warnings: reasons why the result may be incomplete.
    """

    image: str
    scan_time: str
    vulnerabilities: list[VulnerabilityItem]
    compliant: bool
    scan_status: str
    objections: list[str]
    severities: SeveritiesView
    image_digest: str | None
    node_id: str
    database_updated_at: str
    system: str
    packages: int
    warnings: list[str]


async def scan_image(call: Call) -> Response:
    """Scan an image for vulnerabilities.

    The first scan of an image takes a few seconds, or minutes if the image is large.
    """
    body = await call.decode_body(ScanBody)
    raise_for_problems(image_problems("image", body.image))
    namespace = body.namespace or call.default_namespace
    call.require_permission_in_namespace(namespace)
    await call.deps.scans.require_scanner(body.image, namespace)
    image, problem = await _pin_image_to_digest(call, body.image, namespace)
    report = await call.deps.scans.scan(
        image, namespace, confirmed=bool(get_digest_from_reference(image)) and not problem
    )
    result, against = report.scan, list_policy_violations(call.state, image, report.scan, namespace, call.now_s)
    call.note(f"vulnerabilities found: {len(report.vulnerabilities)}")
    return Response(
        ScanAnswer(
            image=body.image,
            scan_time=format_utc(result.scanned_at_s),
            vulnerabilities=[make_vulnerability_item(one) for one in report.vulnerabilities],
            compliant=not against,
            scan_status="Completed",
            objections=against,
            severities=count_by_severity(result),
            image_digest=get_digest_from_reference(image) or None,
            node_id=result.node_id,
            database_updated_at=format_utc(result.data_updated_at_s),
            system=result.system,
            packages=result.packages,
            warnings=[*([problem] if problem else []), *report.warnings],
        )
    )


async def _pin_image_to_digest(call: Call, image: str, namespace: str) -> tuple[str, str]:
    """Return the image pinned to the digest that a deploy would use, and an error message if its registry failed."""
    resolve = call.deps.resolve_image
    try:
        found = await resolve(image, namespace)
    except ImageUnresolved as error:
        return image, f"image {image} was not resolved to a digest: {error}"
    return image if found is None or get_digest_from_reference(image) else pinned(image, found.digest), ""


ROUTES = (
    Route(
        method="POST",
        path="/security/scan",
        access=Access.OPERATE,
        permission="apps:create",
        handler=scan_image,
        body=ScanBody,
        answer=ScanAnswer,
        sifted=True,
        replicated=False,
    ),
)
