"""The paths outside of ``/api``.

acme_challenges.py  ``/.well-known/acme-challenge/TOKEN``: what ACME servers ask any node before they issue a
                    certificate
install.py          ``/install`` and the paths below it: how a new machine gets Hivemind from a node
logos.py            ``/logos/``: the logos of the catalogue
registry.py         ``/v2/``: the cluster's image registry for users
static.py           serves the files of the dashboard and the manual to everybody
"""
