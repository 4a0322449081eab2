"""The cluster as a client of OpenID Connect providers: the authorization code flow with PKCE.

flow.py       a login under way, sealed so that its client keeps it and any node finishes it
provider.py   requests to a provider: discovery, the exchange of the code, keys, user info
id_token.py   the validation of ID tokens, and their claims

The client keeps the flow itself, not in a cookie: browsers share cookies between the ports of a host and between
subdomains, where the cluster's apps run, and a terminal has none.
"""
