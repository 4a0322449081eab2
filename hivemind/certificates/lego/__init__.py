"""DNS-01 challenges at the DNS providers that the program lego supports.

lego has no command that only sets a record: it does so as a step of an order. So its ACME server is a relay on
loopback, which offers it the real server's challenge and lets it wait until that is decided. The order, its pauses and
the certificate's key stay with the cluster. lego needs the account's key, from which it computes the record.

records.py    sets a record for as long as a challenge needs it
program.py    finds and starts lego, in its versions 4 and 5
relay.py      the ACME server that lego talks to
variables.py  which variables of a secret lego may get, and their redaction from its output
"""
