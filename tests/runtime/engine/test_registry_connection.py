"""Tests that image lookups trust exactly what the cluster and the container engine trust."""

import ssl
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from runtime.engine import registry_client, registry_connection
from runtime.engine.docker.json_conversion import parse_engine_info
from runtime.engine.registry_client import RegistryError
from runtime.outgoing_tls import PRIVATE_CAS, PrivateCas
from tests.support.certificates import self_signed
from tests.support.tls_servers import serving


@pytest.mark.parametrize(
    ("trust", "has_tls", "scheme"),
    [
        ("nothing", True, None),
        ("nothing", False, None),
        ("tls.trusted_ca", True, "https"),
        ("certs.d", True, "https"),
        ("insecure name", True, "https"),
        ("insecure name", False, "http"),
        ("insecure range", False, "http"),
        ("secure name in an insecure range", False, None),
    ],
)
async def test_a_lookup_reaches_the_same_registries_as_the_engine(tmp_path, monkeypatch, trust, has_tls, scheme):
    # Loopback stands in for a remote registry.
    monkeypatch.setattr(registry_client, "_is_loopback", lambda url: False)
    monkeypatch.setattr(registry_connection, "CERTIFICATE_FOLDERS", (tmp_path,))
    monkeypatch.setenv("no_proxy", "*")
    bundle = self_signed("localhost")
    (tmp_path / "server.pem").write_text(bundle.chain + bundle.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem")
    with ExitStack() as stack:
        server = stack.enter_context(serving(context if has_tls else None))
        host = f"localhost:{server.server_port}"
        if trust == "tls.trusted_ca":
            stack.callback(PRIVATE_CAS.reset, PRIVATE_CAS.set(PrivateCas(lambda: bundle.chain, tmp_path)))
        if trust == "certs.d":
            (tmp_path / host).mkdir()
            (tmp_path / host / "ca.crt").write_text(bundle.chain)
        config = {
            "IndexConfigs": {host: {"Secure": trust.startswith("secure")}} if "name" in trust else None,
            "InsecureRegistryCIDRs": ["127.0.0.0/8" if "range" in trust else "192.0.2.0/24"],
        }

        async def info():
            document = {"ServerVersion": "29", "Architecture": "x86_64", "NCPU": 1, "MemTotal": 1}
            return parse_engine_info(document | {"RegistryConfig": config}, podman=False)

        async with registry_connection.open_registry(host, None, SimpleNamespace(info=info)) as registry:
            if scheme is None:
                with pytest.raises(RegistryError, match="cannot be reached"):
                    await registry.fetch_manifest("web", "1")
            else:
                await registry.fetch_manifest("web", "1")
        assert server.requests == ([scheme] if scheme else [])
