"""Authentication by JWT, HTTP Basic or API key, and role permissions.

authenticator.py  checks the Authorization header and returns an Identity (identity.py)
tokens.py         JWTs
oidc/             OpenID Connect logins
api_keys.py       API keys
run_tokens.py     tokens for pipeline runs that deploy stacks; run_identity.py: their permissions
deploy_identity.py  the permissions of the later steps of a stack deploy
passwords.py      password hashes; weak_passwords.py: the passwords that are refused
totp.py           TOTP codes for two-factor authentication
revocable.py      ends uploads and downloads after a revocation
lockout.py        throttles password guessing
journal.py        audit records of requests that propose no command: logins, denials, uses of API keys
rate_limits.py    the rate limits: per IP address and minute, and per user or API key and hour
"""
