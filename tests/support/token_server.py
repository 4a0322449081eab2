"""The token server of `DockerRegistry`, which grants what Docker Hub's does.

Everybody gets a token, with the part of the requested scopes that they are entitled to; that part may be empty. Only a
wrong login is refused.

Sources: the distribution project's "Token Authentication Specification" (GET) and "OAuth2 Token Authentication" (POST).
"""

import base64
import datetime
import ipaddress
import json
import secrets
import ssl
import threading
import time
from collections.abc import Iterable
from fnmatch import fnmatchcase
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import jwt
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

_SERVICE, _ISSUER = "registry.test", "tokens.test"
_LIFETIME_S = 300


class TokenServer(ThreadingHTTPServer):
    """Gives signed tokens. Changes of the attributes apply to the next token.

    Attributes:
        public: patterns of the repositories that everybody may pull.
        limits: user → patterns of what the user may do, such as ``team/*:pull``. Other users may do everything.
        identity_tokens: OAuth 2 refresh token → its user.
        asked: the user ("" without a login) and the scopes of each request that got a token.
    """

    daemon_threads = True

    def __init__(self, passwords: dict[str, str], address: str) -> None:
        super().__init__((address, 0), _Handler)
        self.passwords = passwords
        self.public = {"library/*"}
        self.limits: dict[str, list[str]] = {}
        self.identity_tokens: dict[str, str] = {}
        self.asked: list[tuple[str, list[str]]] = []
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._certificate = _sign_certificate(self._key, [_ISSUER])
        self._thread = threading.Thread(target=self.serve_forever, kwargs={"poll_interval": 0.05})

    def start(self, folder: Path, name: str, tls: tuple[Path, Path] | None) -> dict[str, str]:
        """Serve as host `name`, with the certificate and key `tls`. Returns the registry's settings `auth.token`."""
        if tls is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*tls)
            self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self._thread.start()
        bundle = folder / "tokens.pem"
        bundle.write_bytes(self._certificate.public_bytes(Encoding.PEM))
        realm = f"{'http' if tls is None else 'https'}://{name}:{self.server_address[1]}/token"
        return {"realm": realm, "service": _SERVICE, "issuer": _ISSUER, "rootcertbundle": str(bundle)}

    def close(self) -> None:
        self.shutdown()
        self._thread.join()
        self.server_close()

    def grant(self, user: str, scopes: list[str]) -> str:
        """Return a token for what `user` may do of `scopes`."""
        self.asked.append((user, scopes))
        patterns = [f"{each}:pull" for each in self.public] + (self.limits.get(user, ["*"]) if user else [])
        granted = []
        for kind, name, actions in map(_parse_scope, scopes):
            allowed = [action for action in actions if any(fnmatchcase(f"{name}:{action}", each) for each in patterns)]
            if allowed:
                granted.append(f"{kind}:{name}:{','.join(allowed)}")
        return self.sign(granted, user)

    def sign(self, scopes: list[str], user: str = "") -> str:
        """Return a token for all of `scopes`, such as ``repository:team/web:pull,push``."""
        now_s = int(time.time())
        access = [{"type": kind, "name": name, "actions": actions} for kind, name, actions in map(_parse_scope, scopes)]
        claims = {
            "iss": _ISSUER,
            "sub": user,
            "aud": _SERVICE,
            "iat": now_s,
            "nbf": now_s - 10,
            "exp": now_s + _LIFETIME_S,
            "jti": secrets.token_hex(8),
            "access": access,
        }
        chain = [base64.b64encode(self._certificate.public_bytes(Encoding.DER)).decode()]
        return jwt.encode(claims, jwt.Key.load(self._key, "ES256"), headers={"x5c": chain})


def _parse_scope(scope: str) -> tuple[str, str, list[str]]:
    kind, _, rest = scope.partition(":")
    name, _, actions = rest.rpartition(":")
    return kind, name, actions.split(",")


class _Handler(BaseHTTPRequestHandler):
    server: TokenServer

    def do_GET(self) -> None:
        user: str | None = ""
        if authorization := self.headers.get("Authorization"):
            name, _, password = base64.b64decode(authorization.removeprefix("Basic ")).decode().partition(":")
            user = self._log_in(name, password)
        self._grant(user, parse_qs(urlsplit(self.path).query), "token", "access_token")

    def do_POST(self) -> None:
        form = parse_qs(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode())
        field = {name: values[0] for name, values in form.items()}
        if "client_id" not in field or field.get("grant_type") not in ("password", "refresh_token"):
            self._respond(400, {"error": "invalid_request"})
        elif field["grant_type"] == "password":
            self._grant(self._log_in(field.get("username", ""), field.get("password", "")), form, "access_token")
        else:
            self._grant(self.server.identity_tokens.get(field.get("refresh_token", "")), form, "access_token")

    def _log_in(self, name: str, password: str) -> str | None:
        return name if self.server.passwords.get(name) == password else None

    def _grant(self, user: str | None, parameters: dict[str, list[str]], *fields: str) -> None:
        if user is None:
            self._respond(401, {"details": "incorrect username or password"})
        elif parameters.get("service") != [_SERVICE]:
            self._respond(400, {"details": "unknown service"})
        else:
            token = self.server.grant(user, " ".join(parameters.get("scope", [])).split())
            self._respond(200, {**dict.fromkeys(fields, token), "expires_in": _LIFETIME_S})

    def _respond(self, status: int, document: dict[str, Any]) -> None:
        body = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: Any) -> None:
        return


def write_certificate(certificate: Path, key: Path, hosts: Iterable[str]) -> None:
    """Write a new key and a certificate for the names or addresses `hosts`, which is its own CA."""
    private = ec.generate_private_key(ec.SECP256R1())
    key.write_bytes(private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    certificate.write_bytes(_sign_certificate(private, hosts).public_bytes(Encoding.PEM))


def _sign_certificate(key: ec.EllipticCurvePrivateKey, hosts: Iterable[str]) -> x509.Certificate:
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, _ISSUER)])
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    return (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), now - day, now + day)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.SubjectAlternativeName([_parse_host(host) for host in hosts]), critical=False)
        .sign(key, hashes.SHA256())
    )


def _parse_host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
