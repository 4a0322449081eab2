"""Queries about users, object owners, tenant confinement and encrypted values.

version_authors.py             determines the permission level with which a version of a secret or config file was
                               written
process_engine_confinement.py  determines which workloads must not run as plain host processes (the process engine)
delegates.py                   lists the objects that act on a user's behalf without a request, and the permissions they
                               need
sensitive_destinations.py      extracts the security-sensitive destinations of pipelines, backup schedules and similar
                               objects
owner_authorization.py         checks background objects, such as pipelines, against their owner's permissions
sso_users.py                   queries about single sign-on users, who log in through an OpenID Connect provider
encrypted_values.py            finds and replaces the encrypted values in the state, for rotating the cluster's
                               encryption key
two_factor.py                  queries about two-factor authentication: which users have it, and which must set it up
"""
