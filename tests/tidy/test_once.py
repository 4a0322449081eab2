"""Small mechanisms exist once. A module that writes one again is told which function to call."""

import re

import pytest

from tests.tidy.sources import sources

MECHANISMS = {
    "a file with a secret is read by hivemind/system/secret_files.py, for flags through `secret_file_option`": (
        r"(passphrase|password|secret|token|key_file).{0,60}\.read_(text|bytes)\("
        r'|click\.option\(\s*"--[a-z0-9-]*(passphrase|password|secret|token|key)[a-z-]*-file"',
        {
            "api/auth/weak_passwords.py": "a list that is part of the program",
            "hivemind/cli/connection/saved_contexts.py": "the token that `login` has written",
        },
    ),
    "the syntax of .env is parsed by api/compose_syntax/env_file.py": (
        r"export\\s|export\[\^|removeprefix\(.export |startswith\(.export |import dotenv|from dotenv",
        {
            "api/compose_syntax/env_file.py": "the mechanism",
            "hivemind/deploying/decrypted_variables.py": "the names in the metadata of SOPS",
        },
    ),
    "a task for each wanted key is `Workers` of runtime/supervision/workers.py": (
        r"dict\[.*CancelScope",
        {
            "runtime/supervision/workers.py": "the mechanism",
            "api/dispatch/request_socket.py": "requests, which their client cancels",
            "api/graphql/socket.py": "subscriptions, which their client cancels",
            "hivemind/peer/inbound_handlers.py": "calls, which their caller cancels",
            "hivemind/cluster/leader_calls.py": "calls, which a change of the leader cancels",
            "runtime/health/prober.py": "probes, which a task's lifecycle starts and stops",
            "runtime/network/port_group_proxy.py": "flows, which packets begin",
            "runtime/tasks/task_driver.py": "operations, which a task's lifecycle starts and cancels",
        },
    ),
    "a command of the daemon is proposed by the functions of consensus/replica/background_proposals.py": (
        r"\.propose\(.*\n\s+except ConsensusError",
        {
            "consensus/replica/background_proposals.py": "the mechanism",
            "api/auth/audit_journal.py": "it names the user as the origin",
            "api/dispatch/idempotency.py": "a user waits for the answer",
            "hivemind/credentials/password_reset.py": "a user waits for the answer",
            "hivemind/lifecycle/join_handler.py": "a newcomer waits for the answer",
            "hivemind/lifecycle/node_announcer.py": "a daemon that stops has little time",
            "hivemind/lifecycle/writer_handover.py": "a daemon that stops has little time",
            "hivemind/orchestrator/leader_term_loop.py": (
                "a round ends at the first missing answer, with a timeout of its own"
            ),
        },
    ),
    "alerts are made equal to problems by the functions of consensus/queries/alert_reconciliation.py": (
        r"(?<!class )\b(RaiseAlert|raise_alert)\(",
        {
            "consensus/queries/alert_reconciliation.py": "the mechanism",
            "hivemind/orchestrator/apps/failed_replica_logs.py": "adds the last lines of a run to a planned alert",
            "hivemind/orchestrator/nodes/mass_loss.py": "its alert is the record that rescheduling is held",
        },
    ),
}


@pytest.mark.parametrize("advice", MECHANISMS)
def test_a_mechanism_is_not_written_again(advice: str) -> None:
    pattern, known = MECHANISMS[advice]
    assert {
        each.name
        for each in sources("api", "hivemind", "runtime", "consensus/replica", "consensus/queries")
        if re.search(pattern, each.text)
    } == known.keys(), f"{advice}: use that, or update the files in MECHANISMS"
