"""The tests that `scripts/check` runs, so that a forgotten entry in a list fails a CI run in its first minutes.

They read the sources and the manual, or compare a hand-written list with the code. A test that starts a cluster does
not belong here.
"""

PATHS = frozenset(
    {
        "tests/api/events/test_payload_schemas.py",
        "tests/api/permissions/test_decisions.py",
        "tests/api/test_graphql_coverage.py",
        "tests/api/test_host_fields.py",
        "tests/api/test_ignored_bodies.py",
        "tests/api/test_irreversible.py",
        "tests/api/test_rows_visited.py",
        "tests/consensus/apply/test_overlaps.py",
        "tests/consensus/apply/test_request_checks.py",
        "tests/consensus/test_entry_fields.py",
        "tests/consensus/test_features.py",
        "tests/consensus/test_settings.py",
        "tests/consensus/test_tables.py",
        "tests/hivemind/cli/test_coverage.py",
        "tests/hivemind/cli/test_hints.py",
        "tests/hivemind/cli/test_start.py",
        "tests/hivemind/client/test_published.py",
        "tests/hivemind/dashboard/test_workload_writes.py",
        "tests/hivemind/manual",
        "tests/hivemind/node/test_lazy_imports.py",
        "tests/sim/cluster/histories/test_coverage.py",
        "tests/stored/test_protocol.py",
        "tests/stored/test_public_names.py",
        "tests/tidy",
    }
)
"""Files and folders, relative to the root of the checkout."""
