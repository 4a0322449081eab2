"""Solves ACME DNS-01 challenges at any DNS provider that the lego executable supports.

lego has no command that only sets a record: it sets one as a step of an order. So lego is pointed at a fake ACME server
on loopback, the relay. The relay offers lego the real server's challenge, and keeps it waiting until that challenge is
decided. The cluster itself handles the real order, its retries and the certificate's key. lego needs only the ACME
account's key, from which it computes the record.

dns_provider.py      sets a record for as long as a challenge needs it
executable.py        finds and runs lego, version 4 or 5
fake_acme_server.py  the fake ACME server that lego talks to
env_variables.py     filters the environment variables that lego gets from a secret, and redacts them from its output
"""
