"""Authorization (role-based access control), as pure functions of the replicated state.

The API checks permissions before each request, and the cluster checks them before it acts on a user's behalf.

access.py           access levels of the built-in roles, and the resources and verbs of permissions
grants.py           the effective permissions from roles, groups, tenants and API keys
namespace_scope.py  the set of namespaces in which a permission applies
scopes.py           resolves a permission's scope, such as a tenant, to namespaces
"""
