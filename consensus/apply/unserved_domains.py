"""Maintains the alert about domains that are saved in a stack's settings, but that no app serves."""

from consensus.apply import alert
from consensus.apply.draft import Draft
from consensus.log.feature_levels import STACK_INTENT
from consensus.model.alert import AlertKind, Severity
from consensus.model.stack_settings import SETTINGS_SECRET
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress, find_row_by_name
from consensus.queries.network.unserved_domains import explain_unserved_domain, list_unserved_domains
from consensus.store.tables import find_namespace


def update_alerts_after_entry(draft: Draft) -> None:
    """After an entry is applied, update the alert of each stack whose apps, deploys or settings it wrote."""
    before, state = draft.before, draft.state
    if state.feature_level < STACK_INTENT or not (before.stack_states or state.stack_states):
        return
    stacks = set()
    for table, key in draft.written:
        if table == "stack_states":
            stacks.add(key)
        elif table in ("apps", "stack_deploys", "secrets"):
            stacks.add(find_namespace(state, table, key) or find_namespace(before, table, key) or "")
    for stack in sorted(stacks):
        # Wait for the result of a deploy in progress, because it may be rolled back.
        if (stack in state.stack_states or stack in before.stack_states) and find_deploy_in_progress(
            state, stack
        ) is None:
            _update_stack_alert(draft, stack)


def _update_stack_alert(draft: Draft, stack: str) -> None:
    state = draft.state
    domains, settings = list_unserved_domains(state, stack), find_row_by_name(state, "secrets", stack, SETTINGS_SECRET)
    if not domains or settings is None or state.is_restore_test_namespace(stack):
        alert.resolve_alert_of_kind(draft, AlertKind.DOMAIN_UNSERVED, stack)
        return
    more = f"; `hivemind stack info {stack}` lists {len(domains) - 1} more" * (len(domains) > 1)
    message = explain_unserved_domain(state, stack, domains[0]) + more
    # An alert needs a resource, and a stack is not one. Using the settings secret keeps the alert in the stack's
    # namespace, whichever service is deleted.
    alert.raise_alert_of_kind(
        draft, AlertKind.DOMAIN_UNSERVED, stack, Severity.WARNING, f"secret/{settings.name}", message
    )
