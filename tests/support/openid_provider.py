"""A small OpenID Connect provider on loopback. It checks its client strictly, and can be made to misbehave."""

import base64
import hashlib
import json
import secrets
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, unquote_plus, urlencode, urlsplit

import jwt
from cryptography.hazmat.primitives.asymmetric import ec

CLIENT_ID = "hivemind"
CLIENT_SECRET = "s3cret:+/ %"


class OpenIdProvider:
    """Logs in whoever asks, as the person in `claims`.

    Attributes:
        claims: of the next ID tokens. They replace the correct ones; None leaves one out.
        user_info: what the user info has besides the subject.
        metadata: replaces parts of the discovery document.
        keys: the published private keys by their ids. The last one signs.
        sign: makes an ID token of claims.
        secret: of the client; None for a public one.
    """

    def __init__(self, url: str, now_s: Callable[[], float]) -> None:
        self.url = url
        self.claims: dict[str, Any] = {"sub": "1", "preferred_username": "ann", "groups": ["ops"]}
        self.user_info: dict[str, Any] = {}
        self.metadata: dict[str, Any] = {}
        self.keys = {"first": ec.generate_private_key(ec.SECP256R1())}
        self.sign: Callable[[dict[str, Any]], str] = self._sign
        self.secret: str | None = CLIENT_SECRET
        self._now_s = now_s
        self._requests: dict[str, dict[str, str]] = {}

    def authorise(self, authorization_url: str) -> dict[str, str]:
        """Return the query with which a browser comes back from `authorization_url`."""
        request, code = dict(parse_qsl(urlsplit(authorization_url).query)), secrets.token_hex(8)
        assert (request["response_type"], request["code_challenge_method"]) == ("code", "S256")
        assert request["client_id"] == CLIENT_ID
        assert "openid" in request["scope"].split()
        self._requests[code] = request
        return {"code": code, "state": request["state"]}

    def answer(self, path: str, form: Mapping[str, str], authorization: str) -> tuple[int, Any]:
        match path:
            case "/.well-known/openid-configuration":
                names = ("authorization_endpoint", "token_endpoint", "userinfo_endpoint", "jwks_uri")
                return 200, {"issuer": self.url, **{name: f"{self.url}/{name}" for name in names}, **self.metadata}
            case "/jwks_uri":
                dump = jwt.algorithms.ECAlgorithm.to_jwk
                keys = [{**dump(key.public_key(), as_dict=True), "kid": name} for name, key in self.keys.items()]
                return 200, {"keys": [{"kty": "unknown"}, {"kty": "RSA", "use": "enc"}, *keys]}
            case "/userinfo_endpoint" if authorization == "Bearer access":
                return 200, {"sub": self.claims["sub"], **self.user_info}
            case "/token_endpoint":
                return self._redeem(form, authorization)
        return 404, "not found"

    def _redeem(self, form: Mapping[str, str], authorization: str) -> tuple[int, Any]:
        client = [form.get("client_id"), form.get("client_secret")]
        if "client_secret_basic" in self.metadata.get("token_endpoint_auth_methods_supported", ["client_secret_basic"]):
            login = base64.b64decode(authorization.removeprefix("Basic ")).decode()
            client = [unquote_plus(part) for part in login.split(":")]
        if client != [CLIENT_ID, self.secret]:
            return 401, {"error": "invalid_client"}
        request = self._requests.pop(form.get("code", ""), None)
        challenge = base64.urlsafe_b64encode(hashlib.sha256(form["code_verifier"].encode()).digest()).decode()[:-1]
        if request is None or (request["code_challenge"], request["redirect_uri"]) != (challenge, form["redirect_uri"]):
            return 400, {"error": "invalid_grant"}
        now_s = int(self._now_s())
        claims = {"iss": self.url, "aud": CLIENT_ID, "iat": now_s, "exp": now_s + 300, "nonce": request["nonce"]}
        token = self.sign({name: value for name, value in (claims | self.claims).items() if value is not None})
        return 200, {"id_token": token, "access_token": "access", "token_type": "Bearer"}

    def _sign(self, claims: dict[str, Any]) -> str:
        name, key = list(self.keys.items())[-1]
        return jwt.api_jws.encode(json.dumps(claims).encode(), jwt.Key.load(key, "ES256"), headers={"kid": name})


@contextmanager
def run_provider(now_s: Callable[[], float] = time.time) -> Iterator[OpenIdProvider]:
    class Handler(BaseHTTPRequestHandler):
        def _respond(self) -> None:
            form = dict(parse_qsl(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()))
            url, location = urlsplit(self.path), ""
            if url.path == "/authorization_endpoint":
                status, content = 302, None
                location = f"{dict(parse_qsl(url.query))['redirect_uri']}?{urlencode(provider.authorise(self.path))}"
            else:
                status, content = provider.answer(url.path, form, self.headers.get("Authorization", ""))
            body = json.dumps(content).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            if location:
                self.send_header("Location", location)
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_POST = _respond

        def log_message(self, format: str, *args: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        provider = OpenIdProvider(f"http://127.0.0.1:{server.server_port}", now_s)
        threading.Thread(target=server.serve_forever, args=(0.005,), daemon=True).start()
        try:
            yield provider
        finally:
            server.shutdown()
