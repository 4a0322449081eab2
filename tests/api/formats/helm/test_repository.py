"""Tests fetching charts from an HTTP repository and from a real OCI registry."""

from ipaddress import ip_network
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx2
import pytest

from api.formats.helm.charts.model import ChartError, ChartRepository
from api.formats.helm.charts.repository import RepositoryClient, fetch
from api.formats.helm.charts.repository_index import find_chart_entries
from api.formats.helm.charts.service import HelmChartService
from runtime.engine.registry_login import NoLogins, RegistryLogin, find_longest_registry_prefix
from runtime.ssrf_protection import UserUrlGuard
from tests.support.docker_registry import DockerRegistry
from tests.support.hosted_registries import ALL, BASIC, LOGIN, Acr, DockerHub

URLS = UserUrlGuard([ip_network("127.0.0.0/8")])
INDEX = b"""apiVersion: v1
entries:
  # comment
  "quoted": [{version: 1.0.0}]
  web:
  - version: 2.0.0
    dependencies:
    - name: db
      version: 9.0.0
  - version: 1.0.0
  web-extra:
  - version: 3.0.0
generated: now
"""


@pytest.mark.parametrize(
    ("chart", "versions"),
    [("web", ["2.0.0", "1.0.0"]), ("web-extra", ["3.0.0"]), ("quoted", ["1.0.0"]), ("db", []), ("generated", [])],
)
def test_chart_versions_are_read_from_the_index(chart: str, versions: list[str]) -> None:
    assert list(find_chart_entries(INDEX, chart)) == versions


def test_an_empty_index_has_no_charts_and_a_non_index_is_refused() -> None:
    assert find_chart_entries(b"entries: {}\n", "web") == {}
    with pytest.raises(ChartError, match="expected `entries`"):
        find_chart_entries(b"<html>", "web")


def push_chart(registry: DockerRegistry, version: str) -> str:
    """Push a chart as `helm push` does, and return its digest. The archive is only a text here."""
    helm = "application/vnd.cncf.helm"
    config, chart = (f"{helm}.config.v1+json", b"{}"), (f"{helm}.chart.content.v1.tar+gzip", version.encode())
    return registry.put_artifact(f"team/web:{version.replace('+', '_')}", config, chart)


@pytest.mark.needs("docker-registry")
async def test_charts_are_pulled_from_a_registry_with_token_authentication(tmp_path: Path) -> None:
    with DockerRegistry(tmp_path, tokens=True) as registry:
        registry.passwords["ann"] = "secret"
        digests = [push_chart(registry, version) for version in ("1.0.0", "1.1.0+build.1", "2.0.0-rc.1")]

        def repository(**login: Any) -> ChartRepository:
            return ChartRepository(name="team", url=f"oci://{registry.host}/team", **login)

        ann = repository(username="ann", password="secret")
        assert await fetch(URLS, ann, "web") == b"1.1.0+build.1"
        assert await fetch(URLS, ann, "web", "1.0.x") == b"1.0.0"
        assert await fetch(URLS, ann, "web", "2.0.0-rc.1") == b"2.0.0-rc.1"
        assert await fetch(URLS, ann, f"web:1.0.0@{digests[0]}") == b"1.0.0"
        for source, chart, version, message in (
            (ann, "web", "9", "chart 'web' has no version 9; there are: "),
            (ann, "none", "", "repository team has no chart 'none'"),
            (
                repository(username="ann", password="wrong"),
                "web",
                "",
                "repository team refused the credentials .*: incorrect username",
            ),
            (
                repository(),
                "web",
                "",
                "repository team refused access without credentials .* `hivemind registry login ",
            ),
        ):
            with pytest.raises(ChartError, match=message):
                await fetch(URLS, source, chart, version)
        charts = HelmChartService(SimpleNamespace(logins=Logins(registry.host), urls=URLS))
        assert await charts.fetch(repository(namespace="shop"), "web", devel=True) == b"2.0.0-rc.1"
        with pytest.raises(ChartError, match="refused access without credentials"):
            await charts.fetch(repository(namespace="other"), "web")


class Logins:
    """A login to a registry for namespace `shop`, as `hivemind registry login` stores it."""

    def __init__(self, host: str, password: str = "secret") -> None:
        self._password = password
        self._host = host

    async def login_for(self, image: str, namespace: str) -> RegistryLogin | None:
        if namespace != "shop":
            return None
        assert find_longest_registry_prefix(image, [f"{self._host}/team/web"])
        return RegistryLogin(place=self._host, username="ann", password=self._password, source="secret 'x'")


async def ask(handler, url, chart, version="", *, logins=None, **settings):
    repository = ChartRepository(url=url, **settings)
    async with httpx2.AsyncClient(transport=httpx2.MockTransport(handler), follow_redirects=True) as client:
        source = RepositoryClient(client, repository, logins or NoLogins())
        if repository.is_oci:
            return await source.fetch_from_registry(repository, chart, version)
        return await source.fetch_from_index(chart, version)


ANN = {"username": LOGIN[0], "password": LOGIN[1]}


async def test_credentials_are_never_sent_in_plain_text() -> None:
    """The registry names the server that gives tokens. No request is made to it."""

    def challenge(request: httpx2.Request) -> httpx2.Response:
        assert (request.url.host, request.headers.get("Authorization")) == ("registry.invalid", None)
        return httpx2.Response(401, headers={"WWW-Authenticate": 'Bearer realm="http://tokens.invalid",service="x"'})

    with pytest.raises(ChartError, match=r"its credentials would go to .* in plain text"):
        await ask(challenge, "oci://registry.invalid/charts", "web", **ANN)


@pytest.mark.parametrize("kind", ALL)
async def test_oci_references_are_resolved_as_in_helm(kind) -> None:
    registry = kind()
    old, new = registry.push("1.0.0", b"old", "application/tar+gzip"), registry.push("1.1.0_b", b"new")
    registry.push("v0.9.0", b"oldest")
    registry.push("0.1.0", b"image", "application/vnd.oci.image.layer.v1.tar+gzip")
    url = f"oci://{kind.name}/team"
    for chart, version, archive in (
        ("web", "", b"new"),
        ("web", "~1.0", b"old"),
        ("web", "1.1.0+b", b"new"),
        ("web", "0.9.0", b"oldest"),
        ("web:1.0.0", "", b"old"),
        ("web:1.1.0+b", "1.1.0+b", b"new"),
        (f"web@{old}", "", b"old"),
        (f"web@{old}", "1.0.0", b"old"),
        (f"web:5.0.0@{old}", "", b"old"),
    ):
        assert await ask(registry, url, chart, version, **ANN) == archive, (chart, version)
    for chart, version, message in (
        ("web", "3.0.0", "chart 'web' has no version 3.0.0; there are: 1.0.0, "),
        ("web:3.0.0", "", "has no chart 'web:3.0.0': .* manifest unknown"),
        ("web:1.0.0", "1.1.0", "version: expected none, or the tag in 'web:1.0.0', got '1.1.0'"),
        (f"web:1.0.0@{new}", "", f"version 1.0.0 has the digest {old}, not {new}"),
        ("web@1.0.0", "", "expected a digest"),
        ("web@sha256:0", "", "expected a tag, or sha256: and 64"),
        ("web", "0.1.0", "expected a Helm chart"),
    ):
        with pytest.raises(ChartError, match=message):
            await ask(registry, url, chart, version, **ANN)


async def test_an_exact_version_needs_no_permission_to_list_tags() -> None:
    registry, url = Acr(), f"oci://{Acr.name}/team"
    registry.actions = {"pull"}
    registry.push("1.0.0", b"chart")
    assert await ask(registry, url, "web", "1.0.0", **ANN) == b"chart"
    for version, message in (("2.0.0", "has no version 2.0.0$"), ("^1", "refused the credentials")):
        with pytest.raises(ChartError, match=message):
            await ask(registry, url, "web", version, **ANN)


async def test_an_index_entry_may_point_to_an_oci_registry() -> None:
    """As Bitnami's does. The registry gets the namespace's login for it, not the repository's."""
    registry = DockerHub()
    registry.push("1.0.0", b"chart")
    entry = {"version": "1.0.0", "urls": [f"oci://{registry.host}/team/web:1.0.0"]}

    def handle(request):
        is_index = request.url.host == "charts.test"
        return httpx2.Response(200, json={"entries": {"web": [entry]}}) if is_index else registry(request)

    logins = Logins("docker.io", LOGIN[1])
    assert await ask(handle, "https://charts.test", "web", logins=logins, namespace="shop", username="bob") == b"chart"
    with pytest.raises(ChartError, match="without credentials"):
        await ask(handle, "https://charts.test", "web", logins=logins, namespace="other", **ANN)


@pytest.mark.parametrize(
    ("url", "authorization"),
    [("web.tgz", BASIC), ("https://other.test/web.tgz", ""), ("http://charts.test/web.tgz", "")],
)
async def test_repository_credentials_are_sent_only_to_its_server(url, authorization) -> None:
    def handle(request):
        if request.url.path == "/index.yaml":
            return httpx2.Response(200, json={"entries": {"web": [{"version": "1.0.0", "urls": [url]}]}})
        return httpx2.Response(200, text=request.headers.get("Authorization", ""))

    assert await ask(handle, "https://charts.test", "web", **ANN) == authorization.encode()
