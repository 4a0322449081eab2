"""The values that all stages of a deploy share.

desired_state.py        the objects that a stack's files or Kubernetes manifests declare, with notes on deviations
database_specs.py       the specs and URLs of add-on databases
decrypted.py            the values that a client has decrypted, which a deploy treats as secret variables
route_guards.py         finds the proxy route that serves a path, and compares the access restrictions of routes
secret_substitution.py  keeps the values of secret variables out of specs
"""
