"""Whatever the daemon starts is a supervised part, unless the node is no member of its cluster without it."""

import ast
from pathlib import Path

NODE = Path(__file__).parents[2] / "hivemind/node"
UNSUPERVISED = {
    "daemon.py": {
        "self.core.channel.run",
        "parts.membership.run",
        "raft.run",
        "self._watch_fault",
        "self._watch_refusal",
    },
    "process.py": {"signals.handle_signals", "give_up"},
}


def test_only_the_log_the_peer_channel_and_gossip_run_outside_of_the_supervisor() -> None:
    started: dict[str, set[str]] = {}
    for path in NODE.rglob("*.py"):
        for call in ast.walk(ast.parse(path.read_text())):
            if isinstance(call, ast.Call) and ast.unparse(call.func).endswith(("nursery.start", ".start_soon")):
                started.setdefault(path.name, set()).add(ast.unparse(call.args[0]))
    assert started == UNSUPERVISED, "an error there would end the daemon: add a Component to list_components instead"
