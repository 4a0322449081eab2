"""The OpenID Connect client: the authorization code flow with PKCE.

flow.py       a login in progress, encrypted so that the client can store it and any node can finish it
provider.py   requests to a provider: discovery, code exchange, keys, user info
id_token.py   validates ID tokens and reads their claims

The client stores the flow itself, not in a cookie: browsers share cookies between ports and subdomains, where the
cluster's apps run, and a terminal has no cookies.
"""
