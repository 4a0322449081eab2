"""Records which user last changed an automated object's destination: where it sends data, or which images it deploys.

Automated objects, such as pipelines, backup schedules and alert receivers, act automatically with their owner's
permissions. A user who changes such a destination becomes responsible for it, in addition to the owner.
"""

from collections.abc import Collection, Iterator, Mapping

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Deployment
from consensus.model.ownership import OWNED_TABLES, DelegateKind, NodePower, Ownership, Person
from consensus.model.update_strategy import ABTesting
from consensus.queries.apps.secret_and_config_usage import find_secret_key_by_reference
from consensus.queries.security import owner_authorization
from consensus.queries.security.delegates import EXPORTS, Delegate, find_delegate, make_image_update_delegate
from consensus.queries.security.sensitive_destinations import map_auto_update_repositories, map_destination_settings
from consensus.store import secondary_indexes
from consensus.store.state import State

_EDITED: tuple[DelegateKind, ...] = ("pipeline", "backup-schedule", "alert-receiver")


def record_destination_authors(draft: Draft, user_id: str) -> None:
    for kind, key in sorted(set(_list_possibly_edited_objects(draft))):
        delegate = find_delegate(draft.state, kind, key)
        if delegate is not None and delegate.key == key and find_delegate(draft.before, kind, key) is not None:
            before, after = (map_destination_settings(state, kind, key) for state in (draft.before, draft.state))
            _record_field_authors(draft, delegate, user_id, before, after, kept=after)
    for table, key in list(draft.written):
        if table == "deployments" and key in draft.state.deployments and key not in draft.before.deployments:
            _record_image_authors(draft, draft.state.deployments[key], user_id)


def _list_possibly_edited_objects(draft: Draft) -> Iterator[tuple[DelegateKind, str]]:
    for table, key in draft.written:
        yield from ((kind, key) for kind in _EDITED if OWNED_TABLES[kind] == table)
        if table in ("settings", "secrets"):
            yield from (("export", name) for name in EXPORTS)
        for name, row in draft.state.alert_receivers.items() if table == "secrets" else ():
            if row.secret and find_secret_key_by_reference(draft.state, row.secret) == key:
                yield "alert-receiver", name


def _record_image_authors(draft: Draft, deployment: Deployment, user_id: str) -> None:
    """Record which user chose a new deployment's images.

    This must happen now, because the app gets its new spec later, in a command that no user issued.
    """
    state, app = draft.state, draft.before.apps.get(deployment.app)
    if app is None or app.name not in state.apps:
        return
    spec = _predict_deployed_spec(app.spec, deployment)
    if (delegate := make_image_update_delegate(state, spec)) is not None:
        possible = [state.specs[key] for key in state.find(secondary_indexes.SPECS_BY_OWNER, app.name)]
        possible += [_predict_deployed_spec(app.spec, each) for each in state.list_deployments(app.name)]
        kept = {field for each in possible for field in map_auto_update_repositories(each)}
        _record_field_authors(
            draft,
            delegate,
            user_id,
            map_auto_update_repositories(app.spec),
            map_auto_update_repositories(spec),
            kept=kept,
        )


def _predict_deployed_spec(present: AppSpec, deployment: Deployment) -> AppSpec:
    spec = deployment.change.spec or replace(present, image=deployment.change.image or present.image)
    # The winner of an A/B test becomes the app's image.
    is_test = isinstance(deployment.strategy, ABTesting)
    return replace(spec, name=present.name, update_strategy=deployment.strategy if is_test else spec.update_strategy)


def _record_field_authors(
    draft: Draft,
    delegate: Delegate,
    user_id: str,
    before: Mapping[str, object],
    after: Mapping[str, object],
    *,
    kept: Collection[str],
) -> None:
    changed = [field for field in after if field not in before or before[field] != after[field]]
    if not changed:
        return
    known = owner_authorization.find_ownership(draft.state, delegate)
    row = known or _make_initial_ownership(draft.state, delegate, Person(user_id=user_id))
    chosen_by = {field: user for field, user in row.chosen_by.items() if field in kept and field not in changed}
    if row.owner is None or row.owner.user_id != user_id:
        chosen_by |= dict.fromkeys(changed, user_id)
    if (row := replace(row, chosen_by=dict(sorted(chosen_by.items())))) != known:
        draft.put(row)


def _make_initial_ownership(state: State, delegate: Delegate, editor: Person) -> Ownership:
    """Build an ownership record for an object created before owners existed, making `editor` its owner."""
    keeps_power = delegate.uses_power and (
        delegate.kind != "pipeline" or state.pipelines[delegate.key].author_rights == "nodes"
    )
    return Ownership(
        kind=delegate.kind, key=delegate.key, owner=editor, node_power=NodePower(by=editor) if keeps_power else None
    )
