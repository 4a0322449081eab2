"""Stand-ins for hosted registries, as handlers of `httpx2.MockTransport`. They behave as these reports say:

GHCR        renovatebot/renovate#11446: DENIED without a challenge for any authorization but its own token
ECR Public  dependabot/proxy#157, aws/containers-roadmap#2835: 400 without a challenge, also for an expired token
ACR         goharbor/harbor#16947, Azure/acr#600: tags need the action `metadata_read`, which logins may lack
Docker Hub  oras-go, registry/reference.go: the API is at another host than the one in names

Each has the user of LOGIN, and redirects downloads of blobs to STORAGE.
"""

import base64
import hashlib
import json
import secrets

import httpx2
import trio

LOGIN = ("ann", "s3cret")
BASIC = "Basic " + base64.b64encode(":".join(LOGIN).encode()).decode()
STORAGE = "storage.test"
CHART = "application/vnd.cncf.helm.chart.content.v1.tar+gzip"


def compute_digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def fail(status: int, code: str, message: str, headers: dict[str, str] | None = None) -> httpx2.Response:
    return httpx2.Response(status, json={"errors": [{"code": code, "message": message}]}, headers=headers)


class HostedRegistry:
    """A registry by the specification, with the one repository ``team/web``.

    Attributes:
        name: the host in the names of images.
        actions: what the user may do.
        content: manifests by tag and digest, and blobs by digest.
        requests: all that have arrived, also at the token server and the storage.
    """

    name = host = "registry.test"
    realm = "https://auth.test/token"
    lifetime_s = 300

    def __init__(self, *, public: bool = False) -> None:
        self.actions = {"pull", "metadata_read"}
        self.content: dict[str, bytes] = {}
        self.requests: list[httpx2.Request] = []
        self._public = public
        self._tokens: dict[str, tuple[list[str], float]] = {}

    def push(self, tag: str, layer: bytes, media_type: str = CHART) -> str:
        """Store an artifact, and return its digest."""
        layers = [{"mediaType": media_type, "digest": compute_digest(layer), "size": len(layer)}]
        manifest = json.dumps({"schemaVersion": 2, "layers": layers}).encode()
        self.content |= {tag: manifest, compute_digest(manifest): manifest, compute_digest(layer): layer}
        return compute_digest(manifest)

    def __call__(self, request: httpx2.Request) -> httpx2.Response:
        self.requests.append(request)
        url, authorization = request.url, request.headers.get("Authorization")
        reference = url.path.rpartition("/")[2]
        if url.host == STORAGE:
            # S3 refuses a header beside the signature in the URL.
            return httpx2.Response(400) if authorization else httpx2.Response(200, content=self.content[reference])
        if str(url.copy_with(query=None)) == self.realm:
            return self._issue(url.params.get_list("scope"), authorization)
        if (url.scheme, url.host) != ("https", self.host):
            raise httpx2.ConnectError(f"no registry at {url.host}")
        scope = self.find_scope(is_list=url.path.endswith("/tags/list"))
        scopes, until_s = self._tokens.get(authorization or "", ([], -1.0))
        if authorization and trio.current_time() > until_s:
            return self.refuse_authorization(scope)
        if scope not in scopes:
            return self._challenge(scope)
        if not url.path.startswith("/v2/team/web/"):
            return fail(404, "NAME_UNKNOWN", "repository name not known to registry")
        if url.path.endswith("/tags/list"):
            return httpx2.Response(200, json={"tags": [each for each in self.content if ":" not in each]})
        if reference not in self.content:
            return fail(404, "MANIFEST_UNKNOWN", "manifest unknown")
        if "/blobs/" in url.path:
            return httpx2.Response(307, headers={"Location": f"https://{STORAGE}/{reference}?signature=signed"})
        content = self.content[reference]
        body = b"" if request.method == "HEAD" else content
        return httpx2.Response(200, content=body, headers={"Docker-Content-Digest": compute_digest(content)})

    def find_scope(self, *, is_list: bool) -> str:
        return "repository:team/web:pull"

    def refuse_authorization(self, scope: str) -> httpx2.Response:
        """Answer a request whose authorization is not a valid token."""
        return self._challenge(scope)

    def refuse_login(self) -> httpx2.Response:
        return httpx2.Response(401, json={"details": "incorrect username or password"})

    def _challenge(self, scope: str) -> httpx2.Response:
        challenge = f'Bearer realm="{self.realm}",service="{self.host}",scope="{scope}"'
        return fail(401, "UNAUTHORIZED", "authentication required", {"WWW-Authenticate": challenge})

    def _issue(self, scopes: list[str], authorization: str | None) -> httpx2.Response:
        if authorization not in (None, BASIC):
            return self.refuse_login()
        allowed = [scope for scope in scopes if ":" not in scope or scope.rpartition(":")[2] in self.actions]
        token = secrets.token_hex(8)
        until_s = trio.current_time() + self.lifetime_s
        self._tokens[f"Bearer {token}"] = (allowed if authorization or self._public else [], until_s)
        return httpx2.Response(200, json=self.describe_token(token))

    def describe_token(self, token: str) -> dict[str, object]:
        return {"token": token, "expires_in": self.lifetime_s}


class DockerHub(HostedRegistry):
    name, host = "docker.io", "registry-1.docker.io"


class Ghcr(HostedRegistry):
    name = host = "ghcr.test"
    realm = "https://ghcr.test/token"

    def refuse_authorization(self, scope: str) -> httpx2.Response:
        return fail(403, "DENIED", "denied")

    def refuse_login(self) -> httpx2.Response:
        return fail(403, "DENIED", "denied")

    def describe_token(self, token: str) -> dict[str, object]:
        return {"token": token}


class EcrPublic(HostedRegistry):
    name = host = "public.ecr.test"
    realm = "https://public.ecr.test/token/"

    def find_scope(self, *, is_list: bool) -> str:
        return "aws"

    def refuse_authorization(self, scope: str) -> httpx2.Response:
        return fail(400, "DENIED", "Your Authorization Token is invalid.")


class Acr(HostedRegistry):
    name = host = "team.azurecr.test"
    realm = "https://team.azurecr.test/oauth2/token"

    def find_scope(self, *, is_list: bool) -> str:
        return f"repository:team/web:{'metadata_read' if is_list else 'pull'}"

    def describe_token(self, token: str) -> dict[str, object]:
        return {"access_token": token}


ALL = (HostedRegistry, DockerHub, Ghcr, EcrPublic, Acr)
