"""Applies nodes' health reports about domains, and changes to a domain's custom and maintenance pages."""

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import ReportDomains, SetDomainPage
from consensus.model.domain_health import DomainHealth
from consensus.model.domain_page import DomainPage
from consensus.outcomes import AnyOutcome, Done, not_found


def merge_health_reports(draft: Draft, command: ReportDomains) -> AnyOutcome:
    """Merge a node's domain health reports into the state, and drop the reports of removed nodes for those domains."""
    if command.node_id not in draft.state.nodes:
        return not_found("node", command.node_id)

    def is_other(node_id: str) -> bool:
        return node_id != command.node_id and node_id in draft.state.nodes

    for each in command.reports:
        known = draft.state.domain_health.get(each.domain)
        row = known or DomainHealth(domain=each.domain)
        answering = (*filter(is_other, row.answering), *((command.node_id,) if each.answers else ()))
        troubles = (*(trouble for trouble in row.troubles if is_other(trouble.node_id)), *each.troubles)
        if answering or troubles:
            draft.put(replace(row, answering=tuple(sorted(answering)), troubles=troubles))
        elif known is not None:
            draft.delete(DomainHealth, each.domain)
    return Done()


def set_custom_page(draft: Draft, command: SetDomainPage) -> AnyOutcome:
    if missing := [name for name in command.apps if name not in draft.state.apps]:
        return not_found("app", missing[0])
    for name in command.apps:
        app = draft.state.apps[name]
        before = app.pages.get(command.domain, DomainPage())
        page = DomainPage(
            html=before.html if command.html is None else command.html,
            maintenance=before.maintenance if command.maintenance is None else command.maintenance,
        )
        pages = {domain: each for domain, each in app.pages.items() if domain != command.domain}
        draft.put_app(replace(app, pages=pages if page == DomainPage() else {**pages, command.domain: page}))
    return Done()
