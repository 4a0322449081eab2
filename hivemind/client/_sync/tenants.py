# Made from _async by scripts/sync_client.py; change it there.
"""The operations of tenants."""

from collections.abc import Mapping, Sequence
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncTenantMethods(SyncOperations):
    """The operations of tenants."""

    def tenants(self, **query: Scalar) -> Page[models.Tenant]:
        """List the tenants that you may see."""
        return self.list_of("/tenants", "tenants", models.Tenant, query)

    def create_tenant(
        self,
        name: str,
        *,
        id: str | None = None,
        isolation_level: str | None = None,
        resource_quotas: Mapping[str, Any] | None = None,
        defaults: Mapping[str, Any] | None = None,
        namespaces: Sequence[str] | None = None,
        owner_id: str | None = None,
        description: str | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> models.Tenant:
        """Create a tenant."""
        body = given(
            {
                "name": name,
                "id": id,
                "isolation_level": isolation_level,
                "resource_quotas": resource_quotas,
                "defaults": defaults,
                "namespaces": namespaces,
                "owner_id": owner_id,
                "description": description,
                "labels": labels,
            }
        )
        return typed(self.post("/tenants", body), models.Tenant)

    def tenant(self, tenant_id: str) -> models.TenantDetail:
        """Get a tenant with its quotas and members."""
        return typed(self.get(f"/tenants/{path_part(tenant_id)}"), models.TenantDetail)

    def update_tenant(
        self,
        tenant_id: str,
        *,
        name: str | None = None,
        isolation_level: str | None = None,
        resource_quotas: Mapping[str, Any] | None = None,
        defaults: Mapping[str, Any] | None = None,
        owner_id: str | None = None,
        description: str | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> models.Tenant:
        """Update a tenant. Omitted fields are unchanged."""
        body = given(
            {
                "name": name,
                "isolation_level": isolation_level,
                "resource_quotas": resource_quotas,
                "defaults": defaults,
                "owner_id": owner_id,
                "description": description,
                "labels": labels,
            }
        )
        return typed(self.put(f"/tenants/{path_part(tenant_id)}", body), models.Tenant)

    def delete_tenant(self, tenant_id: str, *, cascade: bool = False, volumes: bool = False) -> models.Done:
        """Delete a tenant. Without `cascade`, its namespaces must be empty."""
        return typed(self.delete(f"/tenants/{path_part(tenant_id)}", cascade=cascade, volumes=volumes), models.Done)

    def add_namespace(self, tenant_id: str, namespace: str, *, move: bool | None = None) -> models.TenantNamespace:
        """Add a namespace to a tenant.

        The tenant's owner may only add a namespace that nothing uses or refers to. An admin may add any namespace.
        """
        body = given({"namespace": namespace, "move": move})
        return typed(self.post(f"/tenants/{path_part(tenant_id)}/namespaces", body), models.TenantNamespace)

    def remove_namespace(self, tenant_id: str, namespace: str) -> models.TenantNamespace:
        """Remove a namespace from a tenant. Its contents are kept."""
        return typed(
            self.delete(f"/tenants/{path_part(tenant_id)}/namespaces/{path_part(namespace)}"),
            models.TenantNamespace,
        )

    def grant_earlier_data(self, tenant_id: str, namespace: str, ownership: str) -> models.TenantNamespace:
        """Give a tenant the data of an earlier owner of one of its namespaces. A grant cannot be revoked."""
        body = {"ownership": ownership}
        return typed(
            self.post(f"/tenants/{path_part(tenant_id)}/namespaces/{path_part(namespace)}/grants", body),
            models.TenantNamespace,
        )

    def update_quotas(
        self,
        tenant_id: str,
        *,
        cpu_limit: float | None = None,
        memory_limit: str | int | None = None,
        storage_limit: str | int | None = None,
        max_containers: int | None = None,
        max_services: int | None = None,
    ) -> models.TenantMessage:
        """Update the quotas of a tenant.

        Omitted quotas are unchanged, and null removes a quota. Running containers are not affected.
        """
        body = given(
            {
                "cpu_limit": cpu_limit,
                "memory_limit": memory_limit,
                "storage_limit": storage_limit,
                "max_containers": max_containers,
                "max_services": max_services,
            }
        )
        return typed(self.put(f"/tenants/{path_part(tenant_id)}/quotas", body), models.TenantMessage)

    def usage(self, tenant_id: str) -> models.TenantUsage:
        """Get the resource usage that counts against a tenant's quotas."""
        return typed(self.get(f"/tenants/{path_part(tenant_id)}/usage"), models.TenantUsage)

    def suspend_tenant(self, tenant_id: str) -> models.TenantMessage:
        """Suspend a tenant, which stops its containers. Specs and data are kept, and nothing new can be created."""
        return typed(self.post(f"/tenants/{path_part(tenant_id)}/suspend"), models.TenantMessage)

    def resume_tenant(self, tenant_id: str) -> models.TenantMessage:
        """Resume a suspended tenant, which starts its containers again."""
        return typed(self.post(f"/tenants/{path_part(tenant_id)}/resume"), models.TenantMessage)

    def set_member(
        self, tenant_id: str, username: str, *, role: str | None = None, password: str | None = None
    ) -> models.TenantMessage:
        """Give a user a role in a tenant, optionally creating the user."""
        body = given({"username": username, "role": role, "password": password})
        return typed(self.post(f"/tenants/{path_part(tenant_id)}/members", body), models.TenantMessage)

    def remove_member(self, tenant_id: str, user_id: str) -> models.TenantMessage:
        """Remove a member from a tenant. A user who was created for the tenant and has no other permissions is
        deleted.
        """
        return typed(self.delete(f"/tenants/{path_part(tenant_id)}/members/{path_part(user_id)}"), models.TenantMessage)
