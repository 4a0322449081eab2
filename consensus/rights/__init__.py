"""Authorization. The API checks it before each request, and the cluster before it acts on a user's behalf. Pure.

access.py  access levels of the built-in roles, and the resources and verbs of permissions
grants.py  the permissions of roles, groups, tenants and API keys
reach.py   the namespaces in which a permission applies
scopes.py  the namespaces that a scope or a tenant includes
"""
