"""Queries about users, object owners, tenant confinement and encrypted values.

delegates.py                   lists the objects that act on a user's behalf without a request, and the permissions they
                               need
encrypted_values.py            finds and replaces the encrypted values in the state, for rotating the cluster's
                               encryption key
owner_authorization.py         checks background objects, such as pipelines, against their owner's permissions
process_engine_confinement.py  determines which workloads must not run as plain host processes (the process engine)
sensitive_destinations.py      extracts the security-sensitive destinations of pipelines, backup schedules and similar
                               objects
sso_users.py                   queries about single sign-on users, who log in through an OpenID Connect provider
two_factor.py                  queries about two-factor authentication: which users have it, and which must set it up
version_authors.py             determines the permission level with which a version of a secret or config file was
                               written
"""
