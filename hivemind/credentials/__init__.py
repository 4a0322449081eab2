"""The credentials of a running node and its cluster: storage, renewal and rotation.

identity_keeper.py  this node's identity file; renewal.py: its certificate
gossip_keys.py      gossip encryption keys
token_keys.py       the keys that sign the API's tokens
password_reset.py   a new password for an admin who has forgotten it
member_key_rotation.py  rotates the member key of all nodes
ca_rotation.py      rotates the cluster's CA
mount_passwords.py  encrypts the passwords of volumes that earlier versions have stored
sealing.py          encryption of secrets in the replicated state
registry_logins.py  logins to image registries, from secrets and credential helpers
data_keys.py        encryption of what users store
secret_values.py    the values of the secrets that users create
"""
