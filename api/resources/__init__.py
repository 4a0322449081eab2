"""The framework for declaring API routes and resource types, and for naming and listing resources.

floating_address_status.py  queries nodes for the floating addresses that they hold
container_names.py          resolves short container names
database_status.py          queries nodes for the state of their database servers
route_side_effects.py       classifies a route's side effects, which decides how it is retried
destructive_routes.py       classifies the routes that delete, stop or overwrite what they name
etags.py                    ETags (RFC 9110, 8.8.3): ``"<row>.<content>"``
listing.py                  filters, sorting, pagination and field selection for all lists
identity_cache.py           caches values derived from frozen objects, for as long as the source is the same object
mirror_status.py            queries nodes for the replication lag of their volume mirrors
name_resolution.py          resolves the names in a request's path, query and body to row keys
node_names.py               resolves host names and ID prefixes of nodes
ownership_filter.py         hides the data of a namespace's earlier owners from a request
resource_type.py            the declaration of a resource type
ordered_keys.py             a table's keys in list order, updated incrementally as the table changes
route.py                    the declaration of a route
subject.py                  identifies the row of the replicated state that a route operates on
"""
