"""The resource types whose routes are generated. Tests that list all tables or routes derive their entries."""

from api.dispatch.crud_resource import CrudResource
from api.routes.resource_types import RESOURCE_TYPES
from consensus.authorization.access import NAMESPACED
from consensus.store.tables import NAMESPACED_TABLES

CRUD_RESOURCES = tuple(each for each in RESOURCE_TYPES if isinstance(each, CrudResource))
CLUSTER_RESOURCES = {
    each.table: each
    for each in CRUD_RESOURCES
    if each.table not in NAMESPACED_TABLES
    and "namespace" not in each.row.__struct_fields__
    and each.permission.partition(":")[0] not in NAMESPACED
}
"""By their table, the types that have no namespace, and that only a permission for the whole cluster can write."""
