"""The GraphQL API for querying all resources (graphql-core, spec of October 2021).

schema.py      the resource types in routes/resource_types.py as GraphQL types, and the links between them
singletons.py  the cluster, its health, the overlay network, and events
types.py       generates GraphQL types from the API's Structs
context.py     the data that the resolvers of one query share: one State and one client
limits.py      limits on a query's depth and cost, checked before it runs
execution.py   executes requests; expensive queries run in a worker thread
socket.py      graphql-transport-ws: queries and subscriptions over a WebSocket
routes.py      the HTTP and WebSocket routes. graphql-core is imported on the first query

Resolvers are synchronous. A query that needs data from other nodes, such as a container's metrics, runs twice: the
first pass records which data it needs, that data is fetched, and the second pass uses it.
"""
