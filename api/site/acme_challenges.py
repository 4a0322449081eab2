"""Serves ACME HTTP-01 challenges at ``/.well-known/acme-challenge/TOKEN``.

An ACME server may send this request to any node before it issues a certificate.
"""

from api.http.errors import MethodNotAllowed, NotFound
from api.http.request import Request
from api.http.responses import Reply, make_reply
from consensus.replica.acme_challenges import AcmeChallengeResponder


async def serve_acme_challenge(challenges: AcmeChallengeResponder, request: Request) -> Reply:
    """Return the response to an ACME challenge. Raises NotFound, MethodNotAllowed."""
    if request.method not in ("GET", "HEAD"):
        raise MethodNotAllowed("this path does not support this method", headers={"Allow": "GET, HEAD"})
    text = await challenges.find_response(request.path)
    if text is None:
        raise NotFound("no certificate is ordered with this token")
    return make_reply(200, text.encode(), "application/octet-stream", {"Cache-Control": "no-store"})
