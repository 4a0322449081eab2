"""Translates Kubernetes PersistentVolumeClaims and NFS shares into Hivemind volumes. Pure."""

from collections.abc import Iterator, Mapping
from typing import Any

from api.deploy_engine.model.desired_state import DeployNote
from api.formats.kubernetes.objects import ClaimSettings, NfsShare, PersistentVolumeSettings
from api.formats.kubernetes.quantities import parse_quantity
from api.formats.kubernetes.storage_classes import StorageClasses
from consensus.model.namespace import make_valid_name
from consensus.model.volume import Volume
from consensus.model.volume_group import PolicyRequest


def make_claimed_volumes(
    namespace: str,
    claims: Mapping[str, ClaimSettings],
    persistent: Mapping[str, PersistentVolumeSettings],
    classes: StorageClasses,
    notes: list[DeployNote],
) -> Iterator[tuple[Volume, PolicyRequest | None]]:
    """Yield a volume and its replication policy, if any, for each of `claims`.

    A claim binds to a matching PersistentVolume in `persistent`, or else gets a local volume with its storage class's
    policy.
    """
    free = dict(persistent)
    # Claims that name a volume are bound first.
    for name, claim in sorted(claims.items(), key=lambda item: item[1].volume_name is None):
        place = f"PersistentVolumeClaim {name}"
        found, request = _find_persistent_volume_for_claim(name, claim, free), None
        if found is not None:
            fields = _translate_volume_source(free.pop(found))
            if fields is None:
                notes.append(DeployNote(f"PersistentVolume {found}", "expected nfs, hostPath or local", refused=True))
                continue
        else:
            if claim.volume_name:
                message = f"ignored: PersistentVolume {claim.volume_name!r} is not in these manifests"
                notes.append(DeployNote(f"{place}.volumeName", message))
            request = classes.find_volume_policy(claim.storage_class_name, place)
            try:
                requested = (claim.resources.requests or {}).get("storage")
                fields = {"size": None if requested is None else int(parse_quantity(requested))}
            except ValueError as error:
                notes.append(DeployNote(f"{place}.storage", str(error), refused=True))
                continue
        yield Volume(name=name.lower(), namespace=namespace, created_at_s=0.0, **fields), request
    notes += [DeployNote(f"PersistentVolume {name}", "ignored: no claim in these manifests fits") for name in free]


def make_nfs_volume(namespace: str, share: NfsShare) -> Volume:
    """Return the volume for an NFS share that pods mount without a claim. All such pods get the same volume."""
    name = make_valid_name(f"{share.server}{share.path}".replace("/", "."))
    return Volume(name=name, namespace=namespace, type="nfs", server=share.server, path=share.path, created_at_s=0.0)


def _find_persistent_volume_for_claim(
    name: str, claim: ClaimSettings, free: Mapping[str, PersistentVolumeSettings]
) -> str | None:
    if claim.volume_name:
        return claim.volume_name if claim.volume_name in free else None
    reserved = (key for key, each in free.items() if each.claim_ref is not None and each.claim_ref.name == name)
    of_class = (
        key
        for key, each in free.items()
        if each.claim_ref is None and each.storage_class_name == (claim.storage_class_name or "")
    )
    return next(reserved, None) or next(of_class, None)


def _translate_volume_source(settings: PersistentVolumeSettings) -> dict[str, Any] | None:
    if settings.nfs is not None:
        options = ",".join(settings.mount_options or ()) or None
        return {"type": "nfs", "server": settings.nfs.server, "path": settings.nfs.path, "mount_options": options}
    directory = settings.host_path or settings.local
    return None if directory is None else {"type": "hostpath", "path": directory.path}
