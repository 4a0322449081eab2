"""List what is missing after a cluster permanently lost machines, with commands to restore each item.

Does no I/O.
"""

import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial

from msgspec import Struct
from nacl.exceptions import CryptoError

from consensus.log.feature_levels import PARTIAL_RESTORES
from consensus.model.affinity import AffinityTerm, parse_affinity
from consensus.model.cloud_machine import MachinePhase
from consensus.model.cluster_image import ClusterImage, ImageVersion
from consensus.model.mounts import normalize_path
from consensus.model.namespace import DEFAULT, strip_namespace
from consensus.model.secret import Secret
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.model.volume import FOLDER_IMAGES, Volume
from consensus.queries.backups.lost_data import (
    LostData,
    has_recorded_source,
    list_usable_kept_copies,
    map_host_path_homes,
)
from consensus.queries.backups.recovery_options import find_best_recovery_option
from consensus.queries.backups.stack_backups import list_data_not_backed_up, list_stacks_covered_by_policy
from consensus.queries.security import encrypted_values
from consensus.queries.volumes.volume_groups import find_volume_group
from consensus.store.state import State
from hivemind.credentials.sealing import unseal


class MissingResource(Struct, frozen=True):
    """A description of a missing resource, and the command that restores it.

    Words in capitals are placeholders.
    """

    what: str
    command: str


def list_resources_lost_with_nodes(state: State, remaining: Collection[str]) -> Iterator[MissingResource]:
    """List the data, images, labels and taints that existed only on nodes other than `remaining`."""
    lost = [
        volume
        for _, volume in _list_rows_without_test_clones(state, state.volumes)
        if volume.is_bound and not volume.snapshot and volume.node_id is not None and volume.node_id not in remaining
    ]
    yield from (_describe_missing_volume(state, volume, remaining) for volume in lost)
    described = {(each.namespace, normalize_path(each.path)) for each in lost if each.path}
    for stack in sorted(state.stack_backups):
        for path, node_id in sorted(map_host_path_homes(state, stack).items()):
            if node_id not in remaining and (stack, path) not in described:
                what = f"the host path {path} of stack {stack}, which was on node {node_id}"
                yield MissingResource(what, _format_hivemind_command("stack recover", stack))
    for _, image in _list_rows_without_test_clones(state, state.cluster_images):
        version = image.current
        if version is not None and not any(holder in remaining for holder in version.holders):
            lack = _describe_missing_image(image, version)
            automatic = "hivemind image held    # it is reloaded automatically from the backup repository"
            yield lack if state.backup_policy is None else MissingResource(lack.what, automatic)
    for _, node in sorted(state.nodes.items()):
        if node.id in remaining:
            continue
        if labels := [f"{key}={value}" for key, value in sorted(node.labels.items())]:
            yield MissingResource(f"the labels of node {node.id}", _format_hivemind_command("node label NODE", *labels))
        if taints := [f"{t.key}={t.value}:{t.effect}" if t.value else f"{t.key}:{t.effect}" for t in node.taints]:
            yield MissingResource(f"the taints of node {node.id}", _format_hivemind_command("node taint NODE", *taints))


def list_unrestored_resources(
    state: State, volumes: Collection[str], blobs: Collection[str]
) -> Iterator[MissingResource]:
    """List what a restored cluster is still missing, given the `volumes` and image `blobs` in its repository."""
    for name, volume in sorted(state.volumes.items()):
        if volume.is_bound and not volume.snapshot and volume.node_id is not None and name not in volumes:
            if (
                volume.type == "local"
                and find_best_recovery_option(state, volume, without_node=True, is_outdated=True) is None
            ):
                what = (
                    f"the data of volume {strip_namespace(name)} in namespace {volume.namespace}, which has"
                    " no complete backup"
                )
                reset = _format_hivemind_command("volume reset", strip_namespace(name), namespace=volume.namespace)
                yield MissingResource(
                    what, f"{_format_hivemind_command('backup ls', volume.namespace)}    # or, to start empty: {reset}"
                )
            else:
                yield _describe_missing_volume(state, volume, ())
    for stack in list_stacks_covered_by_policy(state):
        for path in (what for what, _ in list_data_not_backed_up(state, stack, read_only=True) if what.startswith("/")):
            yield MissingResource(f"the host path {path} of stack {stack}", f"cp -a YOUR_COPY {shlex.quote(path)}")
    for _, image in sorted(state.cluster_images.items()):
        if image.current is not None and any(digest not in blobs for digest in image.current.blobs):
            yield _describe_missing_image(image, image.current)
    for address in () if state.is_restore_rehearsal else sorted(state.addresses):
        yield MissingResource(
            f"the floating address {address}, which is suspended", _format_hivemind_command("address create", address)
        )


def list_unrestored_host_paths(state: State, restored: Collection[str]) -> Iterator[MissingResource]:
    """List the host paths that have backups but are not among the `restored` paths."""
    for stack, row in sorted(state.stack_backups.items()):
        for path in sorted(row.settings.included_host_paths.difference(restored)):
            command = _format_hivemind_command("backup restore", stack, "--host-path", path, "--only-host-paths")
            yield MissingResource(f"the host path {path} of stack {stack}, which is restored only on request", command)


def list_unplaceable_apps(state: State, labels: Mapping[str, str]) -> Iterator[MissingResource]:
    """List the apps whose node affinity excludes a node with `labels`.

    Architecture is ignored, as it is not known yet.
    """
    for name, app in sorted(state.apps.items()):
        terms: Sequence[AffinityTerm] = ()
        # An app with an invalid constraint did not run before, either.
        with suppress(ValueError):
            terms = parse_affinity(app.spec.node_affinity or "")
        if not all(term.holds(labels) for term in terms if term.key != "node.arch"):
            what = f"a node for app {name}, which needs {app.spec.node_affinity}"
            yield MissingResource(
                what, "hivemind cluster token    # add such a node, or deploy the app without the constraint"
            )


def _describe_missing_image(image: ClusterImage, version: ImageVersion) -> MissingResource:
    what = f"image {image.name} in namespace {image.namespace}"
    if image.name.startswith(FOLDER_IMAGES):
        return MissingResource(what, "hivemind stack deploy    # in the project's folder")
    if version.made_from:
        build = _format_hivemind_command("image build -t", image.name, "FOLDER", namespace=image.namespace)
        return MissingResource(what, f"{build}    # for a stack: hivemind stack deploy")
    return MissingResource(what, _format_hivemind_command("image push", image.name, namespace=image.namespace))


def _describe_missing_volume(state: State, volume: Volume, remaining: Collection[str]) -> MissingResource:
    name, stack = strip_namespace(volume.name), volume.namespace
    what = f"the data of volume {name} in namespace {stack}, which was on node {volume.node_id}"
    recover, command = (
        _format_hivemind_command("stack recover", stack),
        partial(_format_hivemind_command, namespace=stack),
    )
    if volume.type == "hostpath":
        path = LostData(stack=stack, name=normalize_path(volume.path or ""), node_id=str(volume.node_id))
        rejoin = f"hivemind daemon --name {volume.node_id}    # on a machine with it"
        return MissingResource(f"{what} in {volume.path}", recover if has_recorded_source(state, path) else rejoin)
    group = find_volume_group(state, volume.name)
    has_replica = group is not None and any(each in remaining for each in group.mirror_ids)
    has_kept_copy = any(each.node_id in remaining for each in list_usable_kept_copies(state, volume))
    # A state backup may be older than the volume's first backup.
    if has_replica or has_kept_copy or find_best_recovery_option(state, volume, without_node=True, is_outdated=True):
        # The feature level rises only once the lost nodes, which have an older version, are removed.
        is_old = bool(remaining) and state.feature_level < PARTIAL_RESTORES
        remark = "after `hivemind node rm NODE --force` for each lost node" if is_old else "uses the newest source"
        return MissingResource(what, f"{recover}    # {remark}")
    from_file = command("volume restore", name, "FILE", "--node", "NODE")
    return MissingResource(what, f"{from_file}    # or, if its machine joins again: {command('volume kept', 'ls')}")


def list_resources_tied_to_old_cluster(state: State) -> Iterator[MissingResource]:
    """List what depended on the old cluster's ID and CA, which a restored cluster does not keep."""
    if domains := sorted(strip_namespace(name) for name, row in state.certificates.items() if row.source == "cluster"):
        what = f"the trust of clients in {', '.join(domains)}, whose new certificates are from the new CA"
        yield MissingResource(what, "hivemind admin ca > ca.pem")
    if state.join_tokens:
        yield MissingResource(
            f"the join tokens {', '.join(sorted(state.join_tokens))}", "hivemind cluster token --ttl 24h"
        )
    for name, machine in sorted(state.cloud_machines.items()):
        if machine.phase is not MachinePhase.FAILED:
            what = f"control of cloud machine {name}, which stays at {machine.spec.provider} until you delete it there"
            yield MissingResource(what, "hivemind cloud ls")


def list_undecryptable_values(state: State, member_keys: Sequence[bytes]) -> Iterator[MissingResource]:
    """List the values in `state` that `member_keys` cannot decrypt, and that the cluster cannot regenerate."""
    lost = {key for key, row in state.data_keys.items() if not _can_decrypt(row.key_sealed, member_keys)}
    for name, secret in _list_rows_without_test_clones(state, state.secrets):
        if state.secret_versions[make_version_row_key(name, secret.version)].data_key in lost:
            command = _format_hivemind_command(
                "secret update", strip_namespace(name), "FILE", namespace=secret.namespace
            )
            yield MissingResource(f"the value of secret {name}", command)
    for name, row in sorted(state.certificates.items()):
        if row.source == "uploaded" and lost.intersection(row.data_keys):
            command = _format_hivemind_command(
                "certificate update", strip_namespace(name), "CERTIFICATE", "KEY", namespace=row.namespace
            )
            yield MissingResource(f"the key of certificate {name}", command)
    for user_id, factor in sorted(state.second_factors.items()):
        if factor.is_confirmed and not _can_decrypt(factor.secret_sealed, member_keys):
            what = f"the 2FA secret of user {user_id}, whose recovery codes still work"
            yield MissingResource(what, _format_hivemind_command("totp reset", user_id))
    for name, share in sorted(state.volumes.items()):
        if not all(_can_decrypt(value, member_keys) for value in encrypted_values.list_encrypted_values(share)):
            command = _format_hivemind_command("volume rm", strip_namespace(name), namespace=share.namespace)
            yield MissingResource(
                f"the password of volume {name}", f"{command}    # then create it again; the server keeps the data"
            )
    if (policy := state.backup_policy) is not None and not _can_decrypt(policy.access.key_sealed, member_keys):
        yield MissingResource(
            "the key of the backup repository", "hivemind backup init LOCATION --passphrase-file FILE"
        )
    for name, schedule in sorted(state.backup_schedules.items()):
        spec, volume = schedule.spec, state.volumes.get(schedule.spec.volume)
        options = []
        if spec.passphrase_sealed is not None and not _can_decrypt(spec.passphrase_sealed, member_keys):
            options += ["--passphrase-file", "FILE"]
        if not all(_can_decrypt(value, member_keys) for value in encrypted_values.list_encrypted_values(spec.target)):
            options += ["--s3-access-key-id", "ID", "--s3-secret-key-file", "FILE"]
        if options:
            namespace = DEFAULT if volume is None else volume.namespace
            command = _format_hivemind_command(
                "volume backup-schedule update", strip_namespace(name), *options, namespace=namespace
            )
            yield MissingResource(f"the keys of backup schedule {name}", command)


def _list_rows_without_test_clones[Row: (Volume, ClusterImage, Secret)](
    state: State, rows: Mapping[str, Row]
) -> list[tuple[str, Row]]:
    """Return the rows sorted by key, excluding the temporary copies made by restore tests."""
    return [(key, row) for key, row in sorted(rows.items()) if not state.is_restore_test_namespace(row.namespace)]


def _can_decrypt(value: bytes, member_keys: Sequence[bytes]) -> bool:
    with suppress(CryptoError):
        unseal(value, *member_keys)
        return True
    return False


def _format_hivemind_command(words: str, *arguments: str, namespace: str = DEFAULT) -> str:
    place = () if namespace == DEFAULT else ("-n", namespace)
    return f"hivemind {words} {shlex.join((*arguments, *place))}"
