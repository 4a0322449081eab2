"""The HTTP API of a node: parses, authenticates, authorises and answers requests.

app.py              `create_app(deps)`; serve.py: listens for clients
deps.py             what the API needs from the daemon; export_gateway.py, cloud_gateway.py, upkeep.py, tracing.py: more
route.py            route table and type of routes; routes/: the routes, a file per noun; sockets.py: WebSockets
access.py           who may use a route; subject.py: the row that a route is about; parameter.py: query parameters
http_connection.py  reads a request (request.py) and sends a reply
dispatch.py         the steps from request to reply; call.py: a request as handlers see it; answer.py: their results
catch_up.py         brings a lagging replica up to date before it answers
noun.py             how REST and GraphQL read a noun (routes/nouns.py lists them); plain_noun.py: routes of simple nouns
views/              the nouns as Structs for answers, a file per noun
body.py             decodes request bodies; data_body.py: files in them; body_values.py: values that cannot work
query.py            query parameters; times.py: timestamps
names.py            resolves names in requests to keys of rows; container_names.py: short names of containers
listing.py          pagination, filters, sorting and selection of fields, for all lists; memo.py: caches converted rows
errors.py           the HTTP status and error code of every exception
replica_containers.py  chooses a container of a replica
each_node.py        asks one node or all; usage_sums.py: adds up what they say about apps
discovery.py        what Prometheus finds here; scraping.py: gets the metrics of a container
image_checks.py     asks the security policies about the images of a request
app_updates.py      updates an app to a new spec
image_pins.py       asks registries for the digests of a deploy's images; host_access.py: who may give access to nodes
data_access.py      who may use secrets and config files in containers; secret_values.py: compares values of secrets
anonymous_data.py  warnings about data in anonymous volumes
engine_warnings.py  what engines make of a spec otherwise than expected
guard_warnings.py   which guards of a spec nodes without the overlay do not enforce
stacks/             compose projects as apps; kubernetes/: Kubernetes manifests as apps and jobs
acme_challenges.py  what ACME servers ask before they issue a certificate
registry.py         the image registry below ``/v2/``, for `docker push`
helm/               Helm charts and their releases; tenants/: bodies and contents of tenants
background.py       work that goes on after the response to its request
batch.py            several operations in one request, one after the other or as one log entry
auth/               credentials and permissions; journal.py: audit records of logins, denials and uses of API keys
delegation.py       which rights a client may hand out; lock_out.py: replaces the keys that a removed machine knows
limits.py           rate limits by address and user; ratelimit.py: the sliding window
proxies.py          the client's address and scheme behind reverse proxies; cors.py: web pages of other origins
versions.py, etags.py, longpoll.py, compression.py  conventions that all endpoints share
events/             events by WebSocket and Server-Sent Events
graphql/            GraphQL queries over all nouns
openapi/            the OpenAPI document
app_logs.py         merged logs of an app's containers; former_containers.py: finds those of removed ones
log_stream.py       log formats; byte_body.py: streamed bodies
exec_socket.py      runs a command in a container over a WebSocket
push_hooks.py       webhooks of git servers
request_socket.py   requests over one WebSocket
static.py           serves the dashboard's files; install.py, install_gateway.py: the program, to new machines
hypercorn_fixes/    workarounds for bugs of hypercorn 0.18 and quart-trio 0.12 and 0.13

Conventions that hold for all nouns:

- Status 201 answers a creation, 200 any other change, 409 an attempt to create a resource that exists.
- CPU is cores in specs, percent of one core in a container's statistics, and percent of the whole node for nodes.
- An event's type has an underscore on WebSockets (`container_created`) and a dot in SSE (`container.created`).
- GraphQL responses have no envelope. The paths in a batch are relative to `/api`.
"""
