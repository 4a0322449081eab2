"""GraphQL queries over all resources (graphql-core, spec of October 2021).

schema.py      the resource types in routes/nouns.py as GraphQL types, and their links
singletons.py  the cluster, its health, the overlay, and events
types.py       makes GraphQL types from the Structs of the API
context.py     the data for the resolvers of one query: one State, one client
limits.py      limits for the depth and the cost of a query, checked before it runs
execution.py   executes requests; expensive queries run in a worker thread
socket.py      graphql-transport-ws: queries and subscriptions over a WebSocket
routes.py      GraphQL over HTTP and over a WebSocket. graphql-core is imported for the first query

Resolvers are synchronous. Data from other nodes, such as a container's metrics, is fetched between two runs of a query:
the first run collects which data the query needs, the second run uses it.
"""
