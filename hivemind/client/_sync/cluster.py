# Made from _async by scripts/sync_client.py; change it there.
"""The operations of cluster."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncClusterMethods(SyncOperations):
    """The operations of cluster."""

    def alerts(self, **query: Scalar) -> Page[models.Alert]:
        """List the alerts whose cause persists."""
        return self.list_of("/alerts", "alerts", models.Alert, query)

    def alert(self, alert_id: str) -> models.Alert:
        """Get an alert."""
        return typed(self.get(f"/alerts/{path_part(alert_id)}"), models.Alert)

    def acknowledge_alert(self, alert_id: str) -> models.Done:
        """Acknowledge an alert.

        An alert is resolved only when its cause ends, except for `disk-reverted`, which acknowledging resolves.
        """
        return typed(self.post(f"/alerts/{path_part(alert_id)}/acknowledge"), models.Done)

    def health(self) -> models.Health:
        """Get the health of the cluster.

        For a user who is limited to some namespaces, only the containers, services and alerts there are counted. If
        the cluster has tenants, none are counted for an unauthenticated request.
        """
        return typed(self.get("/health"), models.Health)

    def readiness(self) -> models.Readiness:
        """Check whether this node is ready for requests.

        The status is 503 while the node has no leader, cannot catch up with it, or is shutting down.
        """
        return typed(self.get("/health/ready"), models.Readiness)

    def container_health(self, container_id: str, *, container: str | None = None) -> models.ContainerHealthReport:
        """Get the health of a container with its history."""
        return typed(
            self.get(f"/health/container/{path_part(container_id)}", container=container),
            models.ContainerHealthReport,
        )

    def node_health(self, node_id: str) -> models.NodeHealthReport:
        """Get the health of a node with its history."""
        return typed(self.get(f"/health/node/{path_part(node_id)}"), models.NodeHealthReport)

    def cluster(self) -> models.Cluster:
        """Get the status of the cluster, as seen by the responding node."""
        return typed(self.get("/cluster"), models.Cluster)

    def transfer_leader(self, node: str | None = None) -> models.LeaderChanged:
        """Transfer leadership to another node, by default the voter whose log is most complete."""
        return typed(self.post("/cluster/transfer-leader", given({"node": node})), models.LeaderChanged)

    def correct_timestamps(self) -> models.TimestampCorrection:
        """Correct stored timestamps that are in the future because a clock was wrong.

        API keys and join tokens with such a creation time keep their lifetime, and therefore expire earlier. This
        cannot be undone, so check first that the clocks are right.
        """
        return typed(self.post("/cluster/correct-timestamps"), models.TimestampCorrection)

    def start_upgrade(self, *, source: str | None = None, dry_run: bool | None = None) -> models.Upgrade:
        """Back up the cluster's state, and start a rolling upgrade to the Hivemind version of one of its nodes.

        Nodes are upgraded one at a time, the leader last. The upgrade stops at the first node that does not come
        back.
        """
        body = given({"source": source, "dry_run": dry_run})
        return typed(self.post("/cluster/upgrade", body), models.Upgrade)

    def upgrade(self, *, source: str | None = None) -> models.Upgrade:
        """Get the current or the last upgrade."""
        return typed(self.get("/cluster/upgrade", source=source), models.Upgrade)

    def cancel_upgrade(self) -> models.Upgrade:
        """Cancel the upgrade in progress after the current node. Upgraded nodes keep the new version."""
        return typed(self.post("/cluster/upgrade/cancel"), models.Upgrade)

    def settings(self, **query: Scalar) -> Page[models.Setting]:
        """List the settings of the cluster."""
        return self.list_of("/config", "settings", models.Setting, query)

    def setting(self, key: str) -> models.Setting:
        """Get a cluster setting."""
        return typed(self.get(f"/config/{path_part(key)}"), models.Setting)

    def set_setting(self, key: str, value: bool | int | float | str) -> models.Done:
        """Change a cluster setting."""
        return typed(self.put(f"/config/{path_part(key)}", {"value": value}), models.Done)

    def unset_setting(self, key: str) -> models.Done:
        """Reset a cluster setting to its default."""
        return typed(self.delete(f"/config/{path_part(key)}"), models.Done)

    def cluster_keys(self, **query: Scalar) -> Page[models.GossipKey]:
        """List the gossip keys, with the keys in use first."""
        return self.list_of("/cluster/keys", "keys", models.GossipKey, query)

    def install_cluster_key(self, key: str | None = None) -> models.GossipKeyChanged:
        """Install a gossip key on all members.

        The key is 32 bytes in base64. By default, a new key is generated.
        """
        return typed(self.post("/cluster/keys", given({"key": key})), models.GossipKeyChanged)

    def use_cluster_key(self, fingerprint: str) -> models.GossipKeyChanged:
        """Make all members encrypt gossip with an installed key."""
        return typed(self.post(f"/cluster/keys/{path_part(fingerprint)}/use"), models.GossipKeyChanged)

    def remove_cluster_key(self, fingerprint: str) -> models.GossipKeyChanged:
        """Remove a gossip key from all members."""
        return typed(self.delete(f"/cluster/keys/{path_part(fingerprint)}"), models.GossipKeyChanged)

    def rotate_cluster_keys(self) -> models.GossipKeyChanged:
        """Replace all gossip keys with a new one."""
        return typed(self.post("/cluster/rotate-keys"), models.GossipKeyChanged)

    def rotate_ca(self) -> models.GossipKeyChanged:
        """Rotate the cluster's CA without downtime. All nodes must be up. Existing join tokens become invalid."""
        return typed(self.post("/cluster/rotate-ca"), models.GossipKeyChanged)

    def rotate_secrets_key(self) -> models.GossipKeyChanged:
        """Rotate the key that encrypts secrets in the cluster's state and in its backups."""
        return typed(self.post("/cluster/rotate-secrets-key"), models.GossipKeyChanged)

    def long_operations(self, **query: Scalar) -> Page[models.LongOperation]:
        """List long-running operations.

        These are the deploys, migrations, restores, upgrades and moves in progress, and the operations that wait for
        them.
        """
        return self.list_of("/operations", "operations", models.LongOperation, query)
