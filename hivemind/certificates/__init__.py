"""TLS certificates for domains.

decrypted_cache.py        the decrypted certificates, for this node's proxy
uploads.py                validates and encrypts uploaded certificates; pem.py parses them
controller.py             obtains and renews all other certificates, on the leader; renewal_schedule.py: decides which
                          are due; backoff.py: backoff after failures; acme_server_change.py: detects certificates from
                          a previous ACME server; alerts.py: alerts about certificates that are missing or expire soon
acme_accounts.py          the cluster's accounts at ACME servers; acme.py: the ACME protocol client
acme_order.py             completes an ACME order; challenge_readiness.py: waits until the nodes serve its HTTP-01
                          challenges
dns_challenge_webhook.py  DNS-01 challenges through a webhook; dns_lookups.py: finds the records' zones, and awaits
                          propagation
lego/                     DNS-01 challenges through the lego executable
challenge_responder.py    a minimal HTTP server for ACME challenges, used when the API cannot serve them
cluster_signed.py         certificates from the cluster's own CA; public_names.py: detects names that no public CA signs
"""
