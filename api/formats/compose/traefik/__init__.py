"""Translation of Traefik's labels and static configuration into Hivemind routes.

forward_auth.py       translates Traefik's `forwardAuth` middleware into a route's forward authentication settings
headers.py            translates Traefik's `headers` middleware into a route's response headers and CORS settings
labels.py             parses Traefik labels and groups them by router, service and middleware, as Traefik does
middlewares.py        translates the middlewares of a Traefik router into route settings
exposure_check.py     ensures that routes translated from Traefik labels expose no more than Traefik did
path_rewrites.py      translates Traefik middlewares that change paths and URLs into regex rewrites and redirects
redirect_regex.py     translates Traefik's RedirectRegex middleware into redirect routes
routers.py            translates the Traefik labels on compose services into Hivemind routes
rules.py              parses the rules of Traefik routers into domains and paths
service_detection.py  detects whether a compose service runs Traefik
static_config.py      parses the static configuration of a compose file's Traefik service: its file, flags or variables
url_patterns.py       a small regex engine for applying the patterns in Traefik labels to URLs
"""
