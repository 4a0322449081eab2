"""Tenants, for `routes/tenants.py`.

bodies.py           what clients send
contents.py         the operations that delete everything in a tenant's namespaces
top_level_domains.py  the names that owners may not give to a namespace
"""
