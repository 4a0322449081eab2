"""Request dispatch: the steps from an API request to its handler, including batches and WebSockets.

idempotent_attempt.py   the state of one handler run for a request with an Idempotency-Key
background.py           work that continues after the response, such as the hooks of a Helm release
batch.py                several operations in one request
call.py                 the request object that handlers receive
optimistic_write.py     optimistic concurrency: rejects a write if the rows that its handler read have changed
dispatcher.py           the steps from request to response
audit_objects.py        names the objects of a command for the audit log
conflict_retry.py       runs a handler, and retries it after a conflict with a concurrent write
idempotency.py          replays the first successful response for a retry with the same Idempotency-Key
ignored_body.py         rejects a body that contradicts its request, on write routes that take no body
leaderless.py           the requests that work without a leader
resource_routes.py      the generic list and get routes of a resource type
leader_term_guard.py    lets the leader confirm its leadership by committing the write itself
backup_repository.py    gives handlers access to the backup repository
stored_backups.py       hides the backups and WAL of a namespace's earlier owners
crud_resource.py        CRUD routes for resource types that are created, replaced and deleted as a whole
idempotency_context.py  what is stored about an idempotent request, and who may replay its response
revocation_report.py    reports the nodes that have not confirmed a revocation
response_store.py       replicates the responses for retries
request_socket.py       API requests over one WebSocket
websocket_routes.py     the WebSocket routes, and the checks before a WebSocket is accepted
operation_lock.py       makes requests that replace a volume's data wait for conflicting operations
"""
