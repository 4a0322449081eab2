"""The HTTP API of a node: parses, authenticates, authorizes and responds to requests.

admission/         admission checks, which every command passes before it is proposed to Raft
auth/              authentication by JWT, HTTP Basic or API key, and role permissions
compose_syntax/    Compose's variable interpolation and env files
containers/        container and node data for clients: logs, exec, metrics and usage
deploy_engine/     deploys compose projects, Kubernetes manifests and Helm releases, each as one change
dispatch/          request dispatch, including batches and WebSockets
events/            live cluster events for clients
formats/           importers for other systems' file formats
graphql/           GraphQL queries over all resources (graphql-core, spec of October 2021)
http/              generic HTTP handling, independent of Hivemind's resources
interfaces/        protocols for the daemon services in `hivemind` that the API uses
openapi/           generates the OpenAPI 3.1 document from the route table and its types
resources/         declares routes and resource types, and names and lists their rows
restores/          saves stack objects to recovery points, and restores them
routes/            the routes, one file per resource type
site/              the paths outside of ``/api``
specs/             validates app and job specs, fills in defaults, and produces warnings
stacks/            operations on stacks: deploys, rollbacks, settings, adoption and the catalog
views/             the API representations of resources
app.py             the ASGI application; socket_app.py: its WebSockets, on Quart
catalog.py         the list of all routes and WebSockets
state_catch_up.py  brings a node's lagging copy of the cluster state up to date before the node responds
deps.py            the API's dependencies on the rest of the daemon
seeded_random.py   seeded random values, so that a retried request gets the same response
serve.py           serves the API over HTTP, with Hypercorn's protocols and our own connection handling

Conventions for all resources:

- A creation returns 201, any other change 200, and an attempt to create an existing resource 409.
- CPU is given in cores in specs, in percent of one core in a container's statistics, and in percent of the whole node
  for nodes.
- An event's type has an underscore on WebSockets (`container_created`) and a dot in SSE (`container.created`).
- GraphQL responses have no envelope. The paths in a batch are relative to `/api`.
"""
