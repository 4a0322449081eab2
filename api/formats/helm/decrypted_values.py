"""Handles Helm release objects that are stored as secrets because they contain decrypted values. Pure."""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from api.deploy_engine.model.decrypted import assign_variable_names
from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.model.secret_substitution import replace_and_mount_secret_values
from api.formats.helm.releases import Revision
from api.formats.helm.secret_redaction import select_secrets_found_in_values
from api.formats.kubernetes.manifests import Document, read_metadata
from consensus.queries.apps.secret_and_config_usage import list_secret_or_config_mounts


def translate_step_objects(
    revision: Revision, documents: Sequence[Document], translate: Callable[[Sequence[Document]], DesiredObjects]
) -> DesiredObjects:
    """Translate one step's objects, plus any ConfigMaps with decrypted values that they use from other steps.

    Such ConfigMap keys are stored as secrets, so a hook would not find them among the namespace's config files.
    """

    def map_config_maps(objects: Sequence[Document]) -> dict[str, Document]:
        return {getattr(read_metadata(each), "name", ""): each for each in objects if each["kind"] == "ConfigMap"}

    if not (texts := revision.decrypted_texts):
        return translate(documents)
    own, maps = map_config_maps(documents), map_config_maps(revision.objects)
    borrowed = [
        each
        for name, each in maps.items()
        if name not in own and select_secrets_found_in_values(texts, each.get("data"))
    ]
    wanted = translate([*borrowed, *documents])
    mounted = {mount.name for spec in wanted.workloads for mount in list_secret_or_config_mounts(spec, "config_files")}
    unused = translate(borrowed).configs.keys() - mounted
    return replace(wanted, configs={name: each for name, each in wanted.configs.items() if name not in unused})


def add_decrypted_value_secrets(
    wanted: DesiredObjects, whole: DesiredObjects, revision: Revision, release: str
) -> DesiredObjects:
    """Return `wanted` plus the secrets that a deploy generates to hold the revision's decrypted values.

    `whole` holds all objects of that deploy.
    """
    secrets = replace_and_mount_secret_values(
        whole, list(assign_variable_names(revision.decrypted, release).items())
    ).secrets
    derived = {name: each for name, each in secrets.items() if name not in whole.secrets}
    return replace(wanted, secrets={**wanted.secrets, **derived})
