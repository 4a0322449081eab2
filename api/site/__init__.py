"""HTTP endpoints outside ``/api``.

acme_challenges.py  ``/.well-known/acme-challenge/TOKEN``: responses to ACME HTTP-01 challenges
install.py          ``/install`` and the paths below it: the install script and download for new machines
logos.py            ``/logos/``: the logos of the app catalog's templates
registry.py         ``/v2/``: the user-facing endpoint of the cluster's image registry
static.py           serves the dashboard and the manual without authentication
"""
