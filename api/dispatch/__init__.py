"""The steps from a request to its handler, also in batches and over WebSockets.

attempt.py         one run of the handler of a request with an Idempotency-Key
background.py      work that goes on after the response to its request, such as the hooks of a Helm release
batch.py           several operations in one request
call.py            a request as handlers see it
dispatcher.py      the steps from request to reply
audit_objects.py   names the objects of a command for the audit log
idempotency.py     gives a retry with the same Idempotency-Key the first successful response
noun_routes.py     the routes that list a noun and get one of its rows
repositories.py    the backup repository, for handlers
plain_noun.py      nouns whose rows are created, replaced and deleted as a whole
request_context.py  what is stored about such a request, and who may get its response again
response_store.py  replicates the responses for retries
request_socket.py  requests over one WebSocket
sockets.py         the routes of WebSockets, and the checks before a WebSocket is accepted
"""
