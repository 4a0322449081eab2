"""The allow-lists for spec fields that can give containers access to their node. Does no I/O.

Each check takes a field's value, the struct that contains the field, and the `CheckContext`. It yields an (item,
reason) pair for everything outside the allow-list. Reasons never include values that may be secret.

Sources: nfs(5), mount.cifs(8), getrlimit(2), and Kubernetes' Pod Security Standard "baseline".
"""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import PurePosixPath
from urllib.parse import urlsplit

from msgspec import Struct

from consensus.authorization.namespace_scope import NamespaceScope
from consensus.authorization.scopes import resolve_scope
from consensus.model.address_validation import find_host_port_problems
from consensus.model.app_spec import Port
from consensus.model.backup import S3Target
from consensus.model.container_settings import Ulimit
from consensus.model.container_value_parsers import parse_security_option
from consensus.model.host_access import DELEGATED_LABEL, list_non_default_capabilities, list_unsafe_security_options
from consensus.model.mounts import VolumeMount, normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.overlay_network import Network, in_ranges
from consensus.model.service import ServicePort
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.network.domains import get_domain_ports
from consensus.queries.network.node_addresses import is_node_address
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State

Violations = Iterator[tuple[object, str]]

_ANY_MOUNT = (
    "ro rw sync async dirsync atime noatime nodiratime relatime norelatime strictatime nodev noexec exec nosuid "
    "defaults hard soft port rsize wsize vers actimeo acregmax acdirmax sharesock nosharesock sec"
)
_NFS = frozenset(
    f"{_ANY_MOUNT} ac noac acl noacl acregmin acdirmin bg fg cto nocto intr nointr local_lock lock nolock lookupcache "
    "minorversion mountport mountproto mountvers namlen nconnect nfsvers proto rdirplus nordirplus resvport noresvport "
    "retrans retry sharecache nosharecache softerr softreval tcp udp timeo".split()
)
_CIFS = frozenset(
    f"{_ANY_MOUNT} username user password pass password2 domain dom workgroup guest uid gid forceuid forcegid "
    "noforceuid noforcegid file_mode dir_mode iocharset cache brl nobrl perm noperm serverino noserverino mfsymlinks "
    "unix nounix mapchars nomapchars mapposix nocase seal sign nostrictsync nolease noblocksend nohandlecache nodfs "
    "persistenthandles resilienthandles multichannel max_channels echo_interval handletimeout closetimeo bsize "
    "user_xattr nouser_xattr cifsacl noacl".split()
)
MOUNT_OPTIONS: Mapping[str, frozenset[str]] = {"nfs": _NFS, "nfs4": _NFS, "cifs": _CIFS, "smb3": _CIFS}
"""The allowed network file systems, with their allowed mount options."""
_OWN_LABELS = frozenset(("hivemind.stack", "hivemind.release", "hivemind.hook", "hivemind.project"))
"""The labels with Hivemind's prefix that stacks and charts set on behalf of their users."""
_MAX_ULIMITS = {"rtprio": 0, "nice": 20}
"""The highest ulimits that any user may set. Higher values let processes starve the daemon of CPU. A `nice` limit of 20
corresponds to the default niceness of 0.
"""
_NODE_PORTS = {(22, "tcp"): "SSH", (4484, "tcp"): "the registry", (4789, "udp"): "VXLAN", (51842, "udp"): "WireGuard"}


class CheckContext(Struct, frozen=True):
    """The context in which a spec is checked: the cluster state and the spec's namespace.

    `reach` holds the namespaces in which the author may write such specs.
    """

    state: State
    namespace: str
    reach: NamespaceScope

    def is_foreign(self, namespace: str) -> bool:
        """Return whether `namespace` is outside both the author's scope and the spec's tenant."""
        if namespace == self.namespace or self.reach.holds(namespace):
            return False
        tenant = self.state.find_tenant(self.namespace)
        return tenant is None or namespace not in tenant.namespaces


# -- containers


def flag_any_value(value: object, owner: object, scene: CheckContext) -> Violations:
    yield from ((item, "") for item in (value if isinstance(value, list) else [value]))


def check_host_mode(value: str, owner: object, scene: CheckContext) -> Violations:
    if value == "host":
        yield value, ""


def check_capabilities(names: Sequence[str], owner: object, scene: CheckContext) -> Violations:
    yield from ((name, "") for name in list_non_default_capabilities(names))


def check_security_options(options: Sequence[str], owner: object, scene: CheckContext) -> Violations:
    yield from ((option, "") for option in list_unsafe_security_options(options))


def check_no_new_privileges(options: Sequence[str], owner: object, scene: CheckContext) -> Violations:
    if any(parse_security_option(option) == ("no-new-privileges", "false") for option in options):
        yield False, "no-new-privileges=false overrides a restriction of the node's engine"


def check_ulimits(limits: Mapping[str, int | Ulimit], owner: object, scene: CheckContext) -> Violations:
    for name, most in _MAX_ULIMITS.items():
        limit = limits.get(name, 0)
        hard = limit.hard if isinstance(limit, Ulimit) else limit
        if not 0 <= hard <= most:
            yield (name, hard), f"{name} above {most} lets containers run before the node's own programs"


def check_oom_score(score: int, owner: object, scene: CheckContext) -> Violations:
    if score < 0:
        yield score, "below 0, the node kills other programs first when it lacks memory"


def check_reserved_labels(given: Mapping[str, str], owner: object, scene: CheckContext) -> Violations:
    for name, value in given.items():
        if name == DELEGATED_LABEL:
            yield (name, value), f"{name} lets others change containers that have access to their node"
        elif name.startswith("hivemind.") and name not in _OWN_LABELS:
            yield (name, value), f"nodes trust labels that begin with `hivemind.`, such as {name[:100]!r}"


def check_disguised_bind_mount(name: str, mount: VolumeMount, scene: CheckContext) -> Violations:
    """Flag the mount of a volume that is effectively a bind mount of the node's files.

    Earlier versions let every user create such volumes, so their existence does not prove an admin's consent.
    """
    volume = _find_volume(name, scene)
    if volume is not None and volume.is_disguised_bind_mount:
        yield volume.name, ""


def check_hostpath_sub_path(path: str, mount: VolumeMount, scene: CheckContext) -> Violations:
    """Flag a `sub_path` in a hostpath volume.

    Another container could replace the directory with a link between the node's check and the engine's mount.
    """
    volume = _find_volume(mount.name, scene)
    if volume is not None and volume.type == "hostpath":
        yield (volume.name, path), "in a volume of type hostpath, a symbolic link can lead it to any file of the node"


def _find_volume(name: str, scene: CheckContext) -> Volume | None:
    return scene.state.volumes.get(
        find_or_make_row_key(make_namespace_lookup(scene.state, "volumes"), scene.namespace, strip_namespace(name))
    )


# -- networks


def check_foreign_networks(names: Sequence[str], owner: object, scene: CheckContext) -> Violations:
    """Flag the networks of a spec that belong to another namespace.

    Network names are cluster-wide, except in isolated tenants. A namespace may stay in a network that it has already
    joined, so an admin can admit it by deploying one app there.
    """
    state = scene.state
    if scene.reach.everywhere or state.is_namespace_isolated(scene.namespace):
        return
    for name in dict.fromkeys(names):
        if any(
            state.get_indexed_keys(lookup, (name, scene.namespace)) for lookup in secondary_indexes.BY_NETWORK.values()
        ):
            continue
        users = (spec for spec in _list_network_workloads(state, name) if name in spec.networks)
        namespaces = {spec.namespace for spec in users if not state.is_namespace_isolated(spec.namespace)}
        if scene.namespace in namespaces:
            continue
        # A stack's network names start with its namespace, and are reserved for it even before its first deploy.
        prefix = name.partition("_")[0] if "_" in name else scene.namespace
        is_kept = not namespaces and scene.is_foreign(prefix) and _is_namespace_in_use(state, prefix)
        if is_kept or any(map(scene.is_foreign, namespaces)):
            yield name, f"network {name!r} belongs to another namespace"


def _list_network_workloads(state: State, network: str) -> Iterator[WorkloadSpec]:
    """Yield the specs of the network's apps and jobs, and the new specs of all running deployments."""
    for table, lookup in secondary_indexes.BY_NETWORK.items():
        yield from (getattr(state, table)[key].spec for key in state.get_indexed_keys(lookup, network))
    for name in state.changing_apps:
        deployment = state.find_active_deployment(state.apps[name])
        yield from (state.specs[name, revision] for revision in (deployment.new_revisions if deployment else ()))


def _is_namespace_in_use(state: State, namespace: str) -> bool:
    scopes = (permission.scope for role in state.roles.values() for permission in role.permissions)
    return (
        namespace in state.tenant_by_namespace
        or namespace in state.use_by_namespace
        or any(namespace in (resolve_scope(state, scope) or ()) for scope in scopes)
    )


def check_reserved_host_ports(ports: Sequence[Port | ServicePort], owner: object, scene: CheckContext) -> Violations:
    """Flag published ports that nodes reserve for their own services.

    After a reboot, a published port could be opened before the program that the port is meant for.
    """
    state, kept = scene.state, dict(_NODE_PORTS)
    for facts in (node.facts for node in state.nodes.values()):
        kept[facts.api_port, "tcp"] = "the API"
        kept[facts.peer_port, "tcp"] = kept[facts.peer_port, "udp"] = "the cluster"
    # Once any domain exists, the domain ports are denied to everybody.
    if not scene.reach.everywhere and not state.apps_by_domain:
        kept |= {(number, "tcp"): "the domains of all namespaces" for number in get_domain_ports(state)}
    for port in ports:
        if (key := (port.host_port or 0, port.protocol)) in kept:
            yield key, f"nodes keep host_port {port.host_port}/{port.protocol} for {kept[key]}"


def check_endpoint_address(address: str, owner: Struct, scene: CheckContext) -> Violations:
    state = scene.state
    network = Network() if state.cluster is None else state.cluster.network
    if in_ranges(network.ranges, address):
        yield owner, f"{address} is an address of containers; give their app this service instead"
    elif is_node_address(state, address):
        yield owner, f"{address} resolves to a node or a link-local address"


# -- volumes


def check_hostpath_volume_type(kind: str, owner: object, scene: CheckContext) -> Violations:
    if kind == "hostpath":
        yield kind, ""


def check_volume_filesystem(name: str, owner: object, scene: CheckContext) -> Violations:
    if name not in MOUNT_OPTIONS:
        yield name, f"file systems other than {', '.join(MOUNT_OPTIONS)} can mount files and disks of the node"


def mount_options(text: str, volume: Volume, scene: CheckContext) -> Violations:
    kind = volume.filesystem or "nfs"
    follows_password = False
    for number, option in enumerate(text.split(","), 1):
        name, _, value = option.partition("=")
        if name not in MOUNT_OPTIONS.get(kind, ()):
            # If a password contains a comma, this name is part of the password and must not be shown.
            which = f"option {number}" if follows_password else f"option {name[:40]!r}"
            yield option, f"{which} is not one of the mount options that affect only the server"
        elif name == "sec" and "krb5" in value:
            yield option, "Kerberos uses the node's own credentials"
        follows_password |= name.startswith("pass")


def check_volume_server(host: str, volume: Volume, scene: CheckContext) -> Violations:
    bare = host.strip("[]")
    # The host is inserted into the mount options and the device path.
    if any(find_host_port_problems("", f"[{bare}]" if ":" in bare else host)):
        yield host, "anything but a host name or an IP address can inject mount options"
    elif is_node_address(scene.state, host):
        yield host, f"{host} resolves to a node or a link-local address"


def check_nfs_path_overlap(path: str, volume: Volume, scene: CheckContext) -> Violations:
    """Flag an NFS path that overlaps another namespace's volume.

    An NFS server trusts the node, so it does not isolate namespaces.
    """
    if scene.reach.everywhere or not _is_nfs(volume):
        return
    wanted = PurePosixPath(normalize_path(path))
    for other in map(
        scene.state.volumes.__getitem__, scene.state.get_indexed_keys(secondary_indexes.REMOTE_VOLUMES, True)
    ):
        if (
            _is_nfs(other)
            and _normalise_server_name(other) == _normalise_server_name(volume)
            and scene.is_foreign(other.namespace)
        ):
            taken = PurePosixPath(normalize_path(other.path or ""))
            if wanted.is_relative_to(taken) or taken.is_relative_to(wanted):
                yield path, "a volume of another namespace has files in this directory of the server"
                return


def _is_nfs(volume: Volume) -> bool:
    return volume.is_remote and (volume.filesystem or "nfs").startswith("nfs")


def _normalise_server_name(volume: Volume) -> str:
    return (volume.server or "").rstrip(".").lower()


# -- backups


def flag_node_directory(path: str, owner: object, scene: CheckContext) -> Violations:
    yield path, "it is a directory of the node"


def check_s3_credentials(bucket: str, target: S3Target, scene: CheckContext) -> Violations:
    if target.access_key_id is None:
        yield bucket, "without access_key_id, requests use the node's own credentials"


def check_s3_endpoint(url: str, owner: object, scene: CheckContext) -> Violations:
    host = urlsplit(url).hostname or ""
    if is_node_address(scene.state, host):
        yield url, f"{host} resolves to a node or a link-local address"
