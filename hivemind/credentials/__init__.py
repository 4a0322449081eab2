"""Storage, renewal and rotation of the keys and credentials of a node and its cluster.

identity_store.py             writes this node's identity file; certificate_renewal.py: renews its certificate
gossip_keys.py                manages the gossip encryption keys
token_keys.py                 the keys that sign API tokens
password_reset.py             resets a forgotten admin password
member_key_rotation.py        rotates the member key, the master encryption key that all nodes share
ca_rotation.py                rotates the cluster's CA
mount_password_encryption.py  encrypts volume passwords that older versions stored in plain text
sealing.py                    encrypts ("seals") values in the replicated state with the member key
registry_logins.py            image registry credentials, from secrets and credential helpers
data_keys.py                  encrypts user data with data keys
secret_values.py              encrypts and decrypts the values of users' secrets
"""
