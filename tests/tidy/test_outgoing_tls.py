"""All connections to the servers that users name judge certificates alike."""

import ast
import re
from pathlib import Path

from tests.tidy.sources import PACKAGES, read_texts

ROOT = Path(__file__).parents[2]
OWN_CONTEXTS = {
    "runtime/outgoing_tls.py": "makes the one for all",
    "hivemind/certificates/pem.py": "only lists the machine's authorities",
    "hivemind/client/trust.py": "the client needs no other package",
}


def test_the_daemon_makes_its_contexts_in_one_place() -> None:
    paths = (path for folder in ("api", "hivemind", "runtime") for path in (ROOT / folder).rglob("*.py"))
    found = {str(path.relative_to(ROOT)) for path in paths if "create_default_context" in path.read_text()}
    assert found - OWN_CONTEXTS.keys() == set(), "use make_client_context"


CLIENTS = re.compile(
    r"httpx2\.(Async)?(Client|HTTPTransport)|httpx2\.(get|head|post|put|request|stream)|(.*\.)?"
    r"(urlopen|HTTPSConnection|SMTP_SSL|starttls|open_ssl_over_tcp_stream|RegistryClient)"
)
TRUST_ARGUMENTS = {"verify", "transport", "context", "ssl_context"}
DEFAULT_TRUST = {
    "api/formats/helm/charts/oci_registry.py": "passes the HTTP client of runtime/ssrf_protection.py",
    "hivemind/certificates/challenge_readiness.py": "plain HTTP to the cluster's own proxies",
    "hivemind/deploying/input_files.py": "runs in the CLI, which has no cluster settings",
    "runtime/engine/registry_connection.py": "makes the registry client for all image lookups",
}


def test_no_client_falls_back_to_the_default_trust_store() -> None:
    found = {
        name
        for name, text in read_texts(*PACKAGES)
        if re.search("httpx2|urlopen|HTTPSConnection|smtplib|open_ssl|RegistryClient", text)
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call)
        and CLIENTS.fullmatch(ast.unparse(node.func))
        and not TRUST_ARGUMENTS & {each.arg for each in node.keywords}
    }
    assert found == DEFAULT_TRUST.keys(), "pass make_client_context(), or use open_registry"
