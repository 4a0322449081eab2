"""Declares routes and resource types (nouns), and names and lists their rows.

address_survey.py   asks nodes which floating addresses they hold
container_names.py  resolves short container names
database_survey.py  queries nodes for the state of their database servers
effects.py          where a route has its effects, which decides how it is retried
etags.py            ETags (RFC 9110, 8.8.3): ``"<row>.<content>"``
listing.py          filters, sorting, pagination and field selection for all lists
memo.py             a cache of values that were made from frozen objects, valid as long as the source is the same object
mirror_survey.py    queries nodes for the replication lag of their volume copies
names.py            resolves the names in paths, queries and bodies of requests to keys of rows
node_names.py       resolves host names and ID prefixes of nodes
noun.py             the declaration of a resource type
ordered_keys.py     the keys of a table in the order of its list, kept current by the table's changes
route.py            the type of a route
subject.py          the row of the replicated state that a route is about
"""
