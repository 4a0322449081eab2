"""Guards against privilege escalation when manifests read stored ConfigMaps and Secrets that others wrote."""

from collections.abc import Callable

from api.deploy_engine.model.desired_state import DesiredObjects
from api.dispatch.call import Call
from api.formats.kubernetes.configmap_and_secret_keys import Contents, list_existing_contents
from api.specs.stored_input_guard import limit_to_author_permissions
from consensus.model.secret_and_config_versions import SecretOrConfigMetadata
from consensus.queries.security.delegates import has_node_privileges
from consensus.queries.security.version_authors import find_author_permission_level


def translate_with_escalation_guard(
    call: Call, namespace: str, translate: Callable[[Contents], DesiredObjects]
) -> DesiredObjects:
    """Call `translate` with the namespace's stored ConfigMaps and Secrets, and return its result. Blocks.

    A container with privileged access to its node may read a ConfigMap or Secret key that a less privileged user wrote.
    The request is then limited to that user's permissions. The existing check of mounted files is not enough, because
    `envFrom` copies values and also picks up new keys.
    """
    state = call.state
    wanted = translate(list_existing_contents(state, namespace))
    if wanted.refusals or not call.author.may_grant_node_access:
        return wanted
    powerful = [spec for spec in wanted.workloads if has_node_privileges(state, spec)]
    foreign: list[SecretOrConfigMetadata] = []

    def keep(row: SecretOrConfigMetadata) -> bool:
        is_trusted = find_author_permission_level(state, row) == "nodes"
        if not is_trusted:
            foreign.append(row)
        return is_trusted

    without = list(translate(list_existing_contents(state, namespace, keep)).workloads) if powerful else []
    if any(spec not in without for spec in powerful):
        for row in foreign:
            limit_to_author_permissions(call, row, namespace)
    return wanted
