"""Authentication by JWT, HTTP Basic or API key, and role permissions.

authenticator.py        checks the Authorization header and returns an Identity (identity.py)
login_tokens.py         JWTs
oidc/                   OpenID Connect logins
api_keys.py             API keys
pipeline_run_tokens.py  tokens for pipeline runs that deploy stacks; pipeline_run_identity.py: their permissions
deploy_identity.py      the identity under which the later steps of a stack deploy run
passwords.py            password hashing; weak_passwords.py: rejects weak passwords
totp.py                 TOTP codes for two-factor authentication
revocable_streams.py    aborts uploads and downloads when their credentials are revoked
lockout.py              throttles password guessing
audit_journal.py        audit records for requests that propose no command: logins, denials and uses of API keys
rate_limits.py          rate limits per IP address per minute, and per user or API key per hour
"""
