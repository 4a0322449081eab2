"""The HTTP API of a node: parses, authenticates, authorises and responds to requests.

admission/   the checks that every command passes before it is proposed
auth/        authentication by JWT, HTTP Basic or API key, and the permissions of roles
containers/  reads from containers and nodes for clients: logs, commands, metrics and usage
dispatch/    the steps from a request to its handler, also in batches and over WebSockets
events/      events of the cluster, sent to clients as they happen
formats/     the files of other systems
graphql/     GraphQL queries over all nouns (graphql-core, spec of October 2021)
http/        HTTP without Hivemind's nouns
interfaces/  what the API needs from parts of the daemon that live in `hivemind`, as protocols
openapi/     generates the OpenAPI 3.1 document from the route table and its types
resources/   how routes and nouns are declared, and how their rows are named and listed
restores/    the objects of stacks on their way into recovery points and back
routes/      the routes, a file per noun
site/        the paths outside of ``/api``
specs/       checks and completes the specs of apps and jobs, and warns about them
views/       the nouns as clients see them
app.py       the ASGI application; socket_app.py: its WebSockets, on Quart
catalog.py   the list of all routes and WebSockets
catch_up.py  brings a lagging replica up to date before it answers
deps.py      what the API needs from the rest of the daemon
repeatable.py  random values that are the same when a lost response is rebuilt
serve.py     serves the API over HTTP with hypercorn's protocols and our own connections

Conventions that hold for all nouns:

- Status 201 answers a creation, 200 any other change, 409 an attempt to create a resource that exists.
- CPU is cores in specs, percent of one core in a container's statistics, and percent of the whole node for nodes.
- An event's type has an underscore on WebSockets (`container_created`) and a dot in SSE (`container.created`).
- GraphQL responses have no envelope. The paths in a batch are relative to `/api`.
"""
