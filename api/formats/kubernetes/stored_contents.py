"""Translates manifests that read ConfigMaps and Secrets of the cluster, which other users may have written."""

from __future__ import annotations

from collections.abc import Callable

from api.deploy_engine.wanted import Wanted
from api.dispatch.call import Call
from api.formats.kubernetes.contents import Contents, list_existing_contents
from api.specs.stored_inputs import rely_on
from consensus.model.versions import Versioned
from consensus.queries.authors import find_author_rights
from consensus.queries.delegates import has_power


def translate_with_stored(call: Call, namespace: str, translate: Callable[[Contents], Wanted]) -> Wanted:
    """Return the result of `translate`. This blocks.

    If a container with power over its node depends on a key that somebody without that power wrote, the request gets
    that author's rights. The guard of mounted data is not enough: `envFrom` copies values, and takes new keys, too.
    """
    state = call.state
    wanted = translate(list_existing_contents(state, namespace))
    if wanted.refusals or not call.author.may_change_nodes:
        return wanted
    powerful = [spec for spec in wanted.workloads if has_power(state, spec)]
    foreign: list[Versioned] = []

    def keep(row: Versioned) -> bool:
        is_trusted = find_author_rights(state, row) == "nodes"
        if not is_trusted:
            foreign.append(row)
        return is_trusted

    without = list(translate(list_existing_contents(state, namespace, keep)).workloads) if powerful else []
    if any(spec not in without for spec in powerful):
        for row in foreign:
            rely_on(call, row, namespace)
    return wanted
