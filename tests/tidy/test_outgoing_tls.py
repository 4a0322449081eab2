"""All connections to the servers that users name judge certificates alike."""

from pathlib import Path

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
