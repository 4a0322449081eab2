"""The files whose unit tests `scripts/test` runs by default.

This is a list because importing all test files costs each worker more than a newcomer's whole run should. A new file
joins it only by a decision, within the budget of tests/tidy/test_budget.py.
"""

PACKAGES = {
    "api": ("api/auth/test_login_tokens.py", "api/test_errors.py", "api/test_roles.py"),
    "consensus": ("consensus/apply/test_apply.py", "consensus/test_features.py", "consensus/test_machine.py"),
    "hivemind": ("hivemind/client/test_client.py", "hivemind/test_config.py"),
    "membership": (
        *("membership/test_codec.py", "membership/test_gossip.py", "membership/test_probe.py"),
        "membership/test_suspicion.py",
    ),
    "runtime": ("runtime/test_agent.py", "runtime/volumes/test_data.py"),
}
API_SECTIONS = {
    "API Overview": ("api/test_conventions.py", "api/test_listing.py", "api/test_ratelimit.py"),
    "Containers": ("api/test_routes_containers.py",),
    "Applications": ("api/test_routes_apps.py",),
    "Deployments": ("api/test_routes_deployments.py",),
    "CI/CD": ("api/test_push_hooks.py",),
    "Cloud": ("api/test_routes_cloud.py",),
    "Helm": ("api/test_routes_helm.py",),
    "Observability": ("api/test_routes_observability.py",),
    "Services": ("api/test_routes_services.py",),
    "Volumes": ("api/test_routes_volume_data.py",),
    "Nodes": ("api/test_routes_cluster.py",),
    "Health": ("api/test_routes_containers.py",),
    "Security": ("api/test_routes_network_policies.py", "api/test_routes_secrets.py"),
    "Tenants": ("api/test_routes_tenants.py",),
    "Authentication": ("api/test_audit_logins.py",),
    "Websocket API": ("api/events/test_events.py",),
    "Advanced API Features": ("api/test_batch.py", "api/test_graphql.py"),
}
"""By the sections of the API reference. The overview stands for error codes, pagination and the other conventions."""
TOPICS = {
    "stored data": ("consensus/test_released_log.py", "stored/test_volume_backups.py"),
    "compose": ("api/formats/compose/test_loading.py", "api/test_routes_stacks.py"),
    "the CLI": ("hivemind/cli/test_cli.py", "hivemind/cli/test_new_user_input.py"),
    "three real daemons": ("hivemind/test_three_daemons.py",),
    "the budget": ("tidy/test_budget.py",),
}
FILES = frozenset(
    f"tests/{file}" for group in (PACKAGES, API_SECTIONS, TOPICS) for files in group.values() for file in files
)
"""Relative to the root of the checkout."""
