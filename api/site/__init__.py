"""The paths outside of ``/api``.

acme_challenges.py  ``/.well-known/acme-challenge/TOKEN``: what ACME servers request before they issue a
                    certificate
install.py          ``/install`` and the paths below it: how a new machine gets Hivemind from a node
logos.py            ``/logos/``: the catalog's logos
registry.py         ``/v2/``: the cluster's image registry for users
static.py           serves the dashboard and the manual without authentication
"""
