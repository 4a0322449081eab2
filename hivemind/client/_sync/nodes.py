# Made from _async by scripts/sync_client.py; change it there.
"""The operations of nodes."""

from collections.abc import Mapping, Sequence
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncNodeMethods(SyncOperations):
    """The operations of nodes."""

    def nodes(self, **query: Scalar) -> Page[models.Node]:
        """List the nodes."""
        return self.list_of("/nodes", "nodes", models.Node, query)

    def node(self, node_id: str) -> models.NodeDetail:
        """Get a node with its containers, taints and network."""
        return typed(self.get(f"/nodes/{path_part(node_id)}"), models.NodeDetail)

    def remove_node(self, node_id: str, *, force: bool = False) -> models.Done:
        """Remove a node from the cluster.

        With `force`, the node is removed even if it has containers or is the writer of replicated volumes.
        """
        return typed(self.delete(f"/nodes/{path_part(node_id)}", force=force), models.Done)

    def lock_out_node(self, node_id: str, *, force: bool | None = None) -> models.Done:
        """Remove a node and rotate the credentials that it knows.

        The node may already have been removed. The join token and the keys for gossip, secrets and logins are
        rotated, which ends all sessions.
        """
        body = given({"force": force})
        return typed(self.post(f"/nodes/{path_part(node_id)}/lock-out", body), models.Done)

    def set_maintenance(self, node_id: str, enable: bool, *, drain: bool = False) -> models.Done:
        """Change the maintenance mode of a node. `drain` moves its containers to other nodes."""
        body = {"enable": enable, "drain": drain}
        return typed(self.post(f"/nodes/{path_part(node_id)}/maintenance", body), models.Done)

    def label_node(
        self, node_id: str, labels: Mapping[str, str], *, taints: Sequence[models.Taint] | None = None
    ) -> models.Done:
        """Replace the labels of a node and, if given, its taints."""
        body = given({"labels": labels, "taints": taints})
        return typed(self.put(f"/nodes/{path_part(node_id)}/labels", body), models.Done)

    def change_node_labels(
        self,
        node_id: str,
        labels: Mapping[str, str | None] | None = None,
        *,
        add_taints: Sequence[models.Taint] = (),
        remove_taints: Sequence[Mapping[str, Any]] = (),
    ) -> models.Done:
        """Change individual labels and taints of a node."""
        body = given({"labels": labels, "add_taints": add_taints, "remove_taints": remove_taints})
        return typed(self.patch(f"/nodes/{path_part(node_id)}/labels", body), models.Done)

    def leave(self, node_id: str) -> models.Done:
        """Drain a node and make it leave the cluster.

        Its containers and replicated volumes move to other nodes, and then its daemon stops.
        """
        return typed(self.post(f"/nodes/{path_part(node_id)}/leave"), models.Done)

    def overlay(self) -> models.Overlay:
        """Get the overlay network, which connects the containers of all nodes."""
        return typed(self.get("/overlay"), models.Overlay)

    def encrypt_overlay(self, encryption: str) -> models.Done:
        """Set the encryption of traffic between nodes to `wireguard` or `off`."""
        return typed(self.put("/overlay", {"encryption": encryption}), models.Done)

    def extend_overlay(self, cidr: str) -> models.Done:
        """Add an address range to the overlay network, to make room for more nodes."""
        return typed(self.post("/overlay/ranges", {"range": cidr}), models.Done)

    def reboot_nodes(
        self,
        *,
        nodes: Sequence[str] | None = None,
        all: bool | None = None,
        accept_gap: bool | None = None,
        dry_run: bool | None = None,
        timeout: str | int | float | None = None,
    ) -> models.RebootPlan:
        """Start a rolling reboot, which drains, reboots and reactivates one node at a time.

        If the reboot is rejected, the error lists all the reasons.
        """
        body = given({"nodes": nodes, "all": all, "accept_gap": accept_gap, "dry_run": dry_run, "timeout": timeout})
        return typed(self.post("/cluster/reboot", body), models.RebootPlan)

    def reboot_status(self) -> models.RebootState:
        """Get the progress of the current or the last reboot."""
        return typed(self.get("/cluster/reboot"), models.RebootState)

    def cancel_reboot(self) -> models.RebootState:
        """Cancel the rolling reboot and the drain that it started.

        The cluster keeps waiting for a machine that is already rebooting, unless you cancel a second time. After a
        failed reboot, cancelling resolves the alert.
        """
        return typed(self.post("/cluster/reboot/cancel"), models.RebootState)
