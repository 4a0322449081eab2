"""TLS certificates for domains.

store.py      the decrypted certificates, for this node's proxy
uploads.py    validates and encrypts uploaded certificates; pem.py parses them
obtaining.py  obtains and renews the others, on the leader; agenda.py: which ones are due;
              pace.py: backoff after failures; origins.py: which ones are from an earlier ACME server;
              alerts.py: alerts about those that are missing or expire soon
accounts.py   the cluster's accounts at ACME servers; acme.py: requests to them
orders.py     an ACME order; ready_nodes.py: waits for its HTTP-01 challenges
dns_records.py  DNS-01 challenges through a hook; dns_lookups.py: finds the records' zones, and awaits propagation
lego/         DNS-01 challenges through the program lego
responder.py  serves ACME challenges where the API cannot
cluster_signed.py  certificates of the cluster's own CA; public_names.py: for names that no public CA signs
"""
