# Made from _async by scripts/sync_client.py; change it there.
"""The operations of cloud."""

from collections.abc import Mapping, Sequence

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar
from hivemind.client.specs import Spec


class SyncCloudMethods(SyncOperations):
    """The operations of cloud."""

    def cloud_providers(self, **query: Scalar) -> Page[models.CloudProvider]:
        """List the cloud providers."""
        return self.list_of("/cloud/providers", "providers", models.CloudProvider, query)

    def create_cloud_provider(self, cloud_provider: Spec) -> models.Done:
        """Create a cloud provider."""
        return typed(self.post("/cloud/providers", cloud_provider), models.Done)

    def cloud_provider(self, name: str) -> models.CloudProvider:
        """Get a cloud provider."""
        return typed(self.get(f"/cloud/providers/{path_part(name)}"), models.CloudProvider)

    def update_cloud_provider(self, name: str, cloud_provider: Spec) -> models.Done:
        """Replace a cloud provider."""
        return typed(self.put(f"/cloud/providers/{path_part(name)}", cloud_provider), models.Done)

    def delete_cloud_provider(self, name: str) -> models.Done:
        """Delete a cloud provider."""
        return typed(self.delete(f"/cloud/providers/{path_part(name)}"), models.Done)

    def instance_types(self, name: str, **query: Scalar) -> Page[models.InstanceType]:
        """List the instance types in a provider's region, cheapest first.

        If the provider's prices could not be fetched, `problems` gives the reason.
        """
        return self.list_of(f"/cloud/providers/{path_part(name)}/types", "types", models.InstanceType, query)

    def ssh_keys(self, name: str, **query: Scalar) -> Page[models.SshKey]:
        """List the SSH keys that are registered with a provider."""
        return self.list_of(f"/cloud/providers/{path_part(name)}/ssh-keys", "ssh_keys", models.SshKey, query)

    def cloud_networks(self, name: str, **query: Scalar) -> Page[models.CloudNetwork]:
        """List the networks and subnets of a provider's region."""
        return self.list_of(f"/cloud/providers/{path_part(name)}/networks", "networks", models.CloudNetwork, query)

    def cloud_instances(self, **query: Scalar) -> Page[models.CloudInstance]:
        """List the machines at all cloud providers, or at one of them.

        If a provider does not respond, `problems` gives the reason, and only the cluster's own machines there are
        listed.
        """
        return self.list_of("/cloud/instances", "instances", models.CloudInstance, query)

    def create_cloud_instance(
        self,
        name: str,
        provider: str,
        instance_type: str,
        *,
        region: str | None = None,
        zone: str | None = None,
        disk_size_gb: int | None = None,
        image: str | None = None,
        network: str | None = None,
        ssh_keys: Sequence[str] | None = None,
        tags: Mapping[str, str] | None = None,
        labels: Mapping[str, str] | None = None,
        join: bool | None = None,
        dry_run: bool | None = None,
    ) -> models.CloudInstance:
        """Create a machine at a cloud provider. It installs the cluster's version of Hivemind, and becomes a node."""
        body = given(
            {
                "name": name,
                "provider": provider,
                "instance_type": instance_type,
                "region": region,
                "zone": zone,
                "disk_size_gb": disk_size_gb,
                "image": image,
                "network": network,
                "ssh_keys": ssh_keys,
                "tags": tags,
                "labels": labels,
                "join": join,
                "dry_run": dry_run,
            }
        )
        return typed(self.post("/cloud/instances", body), models.CloudInstance)

    def cloud_instance(self, name: str) -> models.CloudInstance:
        """Get a machine that the cluster has created."""
        return typed(self.get(f"/cloud/instances/{path_part(name)}"), models.CloudInstance)

    def delete_cloud_instance(self, name: str, *, force: bool = False) -> models.Done:
        """Delete a machine that the cluster has created, after its containers have moved to other nodes."""
        return typed(self.delete(f"/cloud/instances/{path_part(name)}", force=force), models.Done)

    def start_cloud_instance(self, name: str) -> models.Done:
        """Start a machine that the cluster has created."""
        return typed(self.post(f"/cloud/instances/{path_part(name)}/start"), models.Done)

    def stop_cloud_instance(self, name: str) -> models.Done:
        """Stop a machine that the cluster has created. Drain its node first."""
        return typed(self.post(f"/cloud/instances/{path_part(name)}/stop"), models.Done)

    def node_pools(self, **query: Scalar) -> Page[models.NodePool]:
        """List the node pools."""
        return self.list_of("/cloud/pools", "pools", models.NodePool, query)

    def create_node_pool(self, node_pool: Spec) -> models.Done:
        """Create a node pool."""
        return typed(self.post("/cloud/pools", node_pool), models.Done)

    def node_pool(self, name: str) -> models.NodePool:
        """Get a node pool."""
        return typed(self.get(f"/cloud/pools/{path_part(name)}"), models.NodePool)

    def update_node_pool(self, name: str, node_pool: Spec) -> models.Done:
        """Replace a node pool."""
        return typed(self.put(f"/cloud/pools/{path_part(name)}", node_pool), models.Done)

    def delete_node_pool(self, name: str) -> models.Done:
        """Delete a node pool."""
        return typed(self.delete(f"/cloud/pools/{path_part(name)}"), models.Done)
