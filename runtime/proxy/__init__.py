"""The proxy of the apps' domains: HAProxy, configured and kept running by the daemon of each node.

plan       pure: the routes of a State and the replicas behind them
config     pure: translates them into HAProxy's configuration
encoding   pure: how values are written there
paths      pure: which route has a path, in any spelling
forwarded  pure: the headers that tell replicas about the client
headers    pure: a route's own headers, and CORS
rewrites   pure: rewrites paths and redirects URLs by regular expressions
rate_limits  pure: limits the request rate of each client
refusals   pure: finds the routes that HAProxy refuses
login      pure: the rules of the cluster's login in front of a route
login_tokens  pure: its tickets, codes and sessions
login_streams  ends the open requests of logins that have ended
auth_servers  pure: finds the replicas that a route's forward authentication asks
forward_auth  pure: Lua that asks them about each request
htpasswd   pure: reads files of users and hashed passwords
apache_hashes  pure: Lua that verifies some of them
body_limit pure: Lua that limits the size of some requests
cut_responses  pure: Lua that keeps a response that broke off from looking complete
durable    pure: Lua that delays the responses to writes until they are replicated; `gate` tells it when
holding    pure: Lua and rules that hold requests while an app is interrupted
live       pure: the commands that change servers without a reload
assembly   makes the configuration from the State, secrets and certificates
memo       keeps what was computed for each route from one configuration to the next
driver     keeps HAProxy in step with the State
ports      where it listens, and whether that is free
haproxy    the process: starts, reloads and commands it
workers    asks single workers about their connections
old_workers  limits the workers that reloads leave behind
drain      waits for the requests that a leaving replica has through any node
sync       waits until the proxies of all nodes have applied the state
figures    how many requests each app got
observer   reports whether routes work; `prober` requests them, and `route_watch` (pure) judges the responses
pages      pure: what visitors get in place of an app
access_log the requests themselves; `handled_request` describes one, and queries for them
relays     connections to the API, and to replicas on other nodes where no overlay connects them
"""
