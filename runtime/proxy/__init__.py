"""The reverse proxy for the apps' domains: HAProxy, configured and supervised by each node's daemon.

Modules marked "pure" do no I/O.

route_targets          pure: derives the routes, and the replicas behind them, from the cluster state
config                 pure: translates the routes into HAProxy's configuration
encoding               pure: encodes values for that configuration
path_routing           pure: matches request paths to routes, however the path is spelled
forwarded_headers      pure: the headers that identify the client to replicas
headers                pure: a route's custom headers, and CORS
rewrites               pure: rewrites paths and redirects URLs by regular expressions
rate_limits            pure: limits the request rate of each client
rejected_routes        pure: finds the routes whose configuration HAProxy rejects
login_rules            pure: the rules that require a login to the cluster before a route can be accessed
login_tokens           pure: the tickets, codes and sessions of that login
revoked_login_streams  closes the open requests of login sessions that have ended
auth_servers           pure: finds the replicas that handle a route's forward authentication
forward_auth           pure: Lua that asks those replicas to authorize each request
htpasswd               pure: parses files of users and hashed passwords
apache_hashes          pure: Lua that verifies Apache-specific password hashes
body_limit             pure: Lua that limits the body size of some requests
truncated_responses    pure: Lua that keeps a truncated response from looking complete
durable_responses      pure: Lua that delays responses to writes until the data is replicated; `durable_response_gate`
                       releases them
request_holding        pure: Lua and rules that hold requests while an app is briefly unavailable
live_servers           pure: the commands that change backend servers without a reload
config_assembly        builds the configuration from the cluster state, secrets and certificates
memo                   caches per-route results from one configuration to the next
driver                 keeps HAProxy in sync with the cluster state
ports                  the ports that the proxy listens on, and whether they are free
haproxy                starts and reloads the HAProxy process, and sends it commands
worker_queries         queries individual worker processes about their connections
old_workers            limits the old worker processes that remain after reloads
drain                  waits until no node's proxy has requests in progress to a stopping replica
sync                   waits until the proxies of all nodes have applied the latest cluster state
request_metrics        request metrics for each app
route_monitor          reports whether routes work; `prober` probes them, and `route_health` (pure) evaluates the
                       responses
error_pages            pure: the pages that visitors see in place of an app
access_log             the log of individual requests; `access_log_types` defines its entries and queries
relays                 forwards connections to the API, and to replicas on other nodes if there is no overlay network
"""
