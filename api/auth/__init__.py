"""Authentication by JWT, HTTP Basic or API key, and the permissions of roles.

authenticator.py  checks the Authorization header and returns an Identity (identity.py)
tokens.py         JWTs
oidc/             logins at OpenID Connect providers
api_keys.py       API keys
run_tokens.py     the tokens of runs that deploy stacks; run_identity.py: their rights
deploy_identity.py  the permissions of the later steps of a stack deploy
passwords.py      password hashes; weak_passwords.py: the passwords that are refused
totp.py           the codes of a second factor
revocable.py      ends uploads and downloads after a revocation
lockout.py        slows down attempts to guess passwords
journal.py        audit records of requests that propose no command: logins, denials, uses of API keys
rate_limits.py    the rate limits: per IP address and minute, and per user or API key and hour
"""
