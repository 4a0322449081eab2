"""Gets a mail server's access token with the OAuth 2 client credentials grant (RFC 6749, section 4.4)."""

import re

import httpx2
import msgspec
from msgspec import Struct

from consensus.model.alert_receiver import OAuth2Client
from hivemind.exports.delivery import TargetAway
from hivemind.exports.http_target import fetch_response
from hivemind.exports.response_classification import shorten_to_one_line, summarize_error_response


class _TokenResponse(Struct, frozen=True):
    access_token: str = ""
    error: str = ""
    error_description: str = ""


async def fetch_token(http: httpx2.AsyncClient, client: OAuth2Client, client_secret: bytes) -> str:
    """Return a new access token. Raises TargetAway, whose message contains neither the secret nor a token.

    `http` must not follow redirects, which would forward the client secret.
    """
    form = {
        "grant_type": "client_credentials",
        "client_id": client.client_id,
        "client_secret": client_secret.decode("utf-8-sig", "replace"),
        **({"scope": client.scope} if client.scope else {}),
    }
    url = client.token_url
    answer = await fetch_response(url, http.post(url, data=form, headers={"Accept": "application/json"}))
    try:
        found = msgspec.json.decode(answer.content, type=_TokenResponse)
    except msgspec.DecodeError, UnicodeDecodeError:
        found = _TokenResponse()
    if answer.is_success and re.fullmatch("[ -~]+", found.access_token):
        return found.access_token
    if found.error:
        reason = ": ".join(filter(None, (found.error, found.error_description)))
        raise TargetAway(f"{url} responded with {answer.status_code}: {shorten_to_one_line(reason)}")
    raise TargetAway(
        f"{url} responded without an access token" if answer.is_success else summarize_error_response(url, answer)
    )
