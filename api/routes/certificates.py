"""API routes to upload, list, get, replace and delete TLS certificates. No route returns a private key."""

from typing import Annotated

from msgspec import Meta, Struct

from api.deps import CertificateRefused
from api.dispatch.call import Call
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.errors import InvalidRequest, PermissionDenied
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.views.certificate import CertificateDetail, CertificateItem, make_certificate_detail, make_certificate_item
from consensus.authorization.access import Access, RequiredPermission
from consensus.commands import CreateCertificate, DeleteCertificate, RenewCertificate, ReplaceCertificate
from consensus.log.feature_levels import STORED_DECISIONS
from consensus.model.certificate import Certificate, IssuedCertificate
from consensus.model.namespace import DEFAULT, Name, Reference, strip_namespace
from consensus.model.secret import DataKey
from consensus.queries.network.domains import get_api_domain

Pem = Annotated[str, Meta(max_length=256 * 1024)]
_CHANGE_SETTINGS = RequiredPermission(Access.ADMIN, "cluster:update")


class CertificateContents(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The contents of a certificate.

    Attributes:
        certificate: the certificate in PEM format, together with its intermediate CA certificates, in any order.
        key: the private key in PEM format, without a passphrase. It may be included in `certificate` instead.
    """

    certificate: Pem
    key: Pem = ""


class CertificateBody(CertificateContents, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A new certificate."""

    name: Reference
    namespace: Name = DEFAULT


CERTIFICATE = ResourceType(
    name="Certificate",
    plural="certificates",
    permission="certificates:read",
    table="certificates",
    item=lambda context, key: make_certificate_item(context.state.certificates[key], context.now_s),
    detail=lambda context, key: make_certificate_detail(context.state.certificates[key], context.now_s),
    listing=ListEndpointSpec("certificates", CertificateItem),
    type=CertificateDetail,
)


async def create(call: Call) -> Response:
    """Upload a certificate. Its private key is encrypted before it is stored."""
    body = await call.with_resolved_namespace(await call.decode_body(CertificateBody))
    _require_admin_for_api_domain(call, body.name)
    issued, data_key = await _parse_certificate(call, body)
    row = Certificate(
        name=body.name,
        namespace=body.namespace,
        issued=issued,
        created_at_s=call.now_s,
        updated_at_s=call.now_s,
        release=call.release if call.state.feature_level >= STORED_DECISIONS else None,
    )
    await call.propose(CreateCertificate(row=row, data_key=data_key))
    return Response(Message(id=body.name, name=body.name, message="Certificate created successfully"), status=201)


def _require_admin_for_api_domain(call: Call, key: str) -> None:
    """Raise PermissionDenied if `key` names the API domain's certificate and the client is not a cluster admin."""
    if (
        strip_namespace(key) == get_api_domain(call.state)
        and not call.identity.get_allowed_namespaces(_CHANGE_SETTINGS).everywhere
    ):
        raise PermissionDenied(
            f"certificate {strip_namespace(key)!r} serves the dashboard and the API: only admins of the"
            " cluster may change it"
        )


async def _parse_certificate(call: Call, body: CertificateContents) -> tuple[IssuedCertificate, DataKey]:
    """Parse and validate an uploaded certificate, and encrypt its key. Raises InvalidRequest."""
    try:
        return await call.deps.certificates.read(body.certificate, body.key)
    except CertificateRefused as error:
        raise InvalidRequest(str(error)) from None


async def update(call: Call) -> Response:
    """Replace an uploaded certificate, for example before it expires. Its routes serve the new one immediately."""
    row = call.require_row_named_in_path(call.state.certificates, "certificate_name", "certificate")
    _require_admin_for_api_domain(call, row.name)
    issued, data_key = await _parse_certificate(
        call, await call.decode_body(CertificateContents, answer=CertificateDetail)
    )
    await call.propose(ReplaceCertificate(name=row.name, issued=issued, data_key=data_key))
    return Response(Message(name=strip_namespace(row.name), message="Certificate updated successfully"))


async def renew(call: Call) -> Response:
    """Renew a certificate now, even if the last attempt failed."""
    key = call.path["certificate_name"]
    _require_admin_for_api_domain(call, key)
    await call.propose(RenewCertificate(key))
    return Response(Message(name=strip_namespace(key), message="Certificate is being renewed"), status=202)


async def delete(call: Call) -> Response:
    """Delete a certificate that no route refers to."""
    key = call.path["certificate_name"]
    _require_admin_for_api_domain(call, key)
    await call.propose(DeleteCertificate(key))
    return Response(Message(name=strip_namespace(key), message="Certificate deleted successfully"))


_CERTIFICATE = RouteTargetRow("certificates", "certificate_name")
_PATH = "/certificates"
ROUTES = (
    make_list_route(CERTIFICATE, _PATH, "certificates.list_certificates", "List the certificates of domains."),
    Route(
        method="POST",
        path=_PATH,
        access=Access.OPERATE,
        permission="certificates:create",
        handler=create,
        body=CertificateBody,
        answer=Message,
        status=201,
    ),
    make_detail_route(
        CERTIFICATE,
        _PATH + "/{certificate_name}",
        _CERTIFICATE,
        "certificates.get_certificate",
        "Get a certificate, without its private key.",
    ),
    Route(
        method="PUT",
        path=_PATH + "/{certificate_name}",
        access=Access.OPERATE,
        permission="certificates:update",
        handler=update,
        body=CertificateContents,
        answer=Message,
        subject=_CERTIFICATE,
    ),
    Route(
        method="DELETE",
        path=_PATH + "/{certificate_name}",
        access=Access.OPERATE,
        permission="certificates:delete",
        handler=delete,
        answer=Message,
        subject=_CERTIFICATE,
    ),
    Route(
        method="POST",
        path=_PATH + "/{certificate_name}/renew",
        access=Access.OPERATE,
        permission="certificates:update",
        handler=renew,
        answer=Message,
        status=202,
        subject=_CERTIFICATE,
    ),
)
RESOURCE_TYPES = (CERTIFICATE,)
