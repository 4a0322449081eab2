"""Request dispatch: the steps from a request to its handler, including batches and WebSockets.

attempt.py         one run of the handler of a request with an Idempotency-Key
background.py      work that continues after the response, such as the hooks of a Helm release
batch.py           several operations in one request
call.py            a request as handlers see it
decision.py        the rows on which a write depends, and the state that its response describes
dispatcher.py      the steps from request to reply
audit_objects.py   names the objects of a command for the audit log
handling.py        runs a handler, again if a concurrent write has overtaken it
idempotency.py     replays the first successful response for a retry with the same Idempotency-Key
leaderless.py      the requests that work without a leader
noun_routes.py     the generic list and get routes of a resource type
own_term.py        lets the leader confirm a write by its own commit
repositories.py    the backup repository, for handlers
plain_noun.py      resource types whose rows are created, replaced and deleted as a whole
request_context.py  what is stored about an idempotent request, and who may replay its response
response_store.py  replicates the responses for retries
request_socket.py  requests over one WebSocket
sockets.py         the routes of WebSockets, and the checks before a WebSocket is accepted
turns.py           lets requests that replace the data of a volume wait for other operations
"""
