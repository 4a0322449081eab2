"""The daemon components that hold the cluster's keys, decrypt secrets with them, and rotate them."""

from consensus import clock
from hivemind.credentials.ca_rotation import CaRotator
from hivemind.credentials.certificate_renewal import CertificateRenewer
from hivemind.credentials.data_keys import DataKeyCipher
from hivemind.credentials.member_key_rotation import MemberKeyRotator
from hivemind.credentials.mount_password_encryption import MountPasswordSealer
from hivemind.credentials.registry_logins import RegistryCredentialResolver
from hivemind.credentials.sealing import MemberKeys
from hivemind.credentials.secret_values import SecretValueCipher
from hivemind.credentials.token_keys import TokenKeyRotator
from hivemind.node.core import NodeCore
from hivemind.node.secret_reader import SecretReader
from runtime.supervision.supervisor import Component


class KeyComponents:
    def __init__(self, core: NodeCore) -> None:
        config, fsm, channel = core.config, core.fsm, core.channel
        self.member_keys = member_keys = MemberKeys(lambda: core.identity_keeper.identity.member_keys)
        self.member_key_rotation = MemberKeyRotator(core.identity_keeper, fsm, core.proposer, channel, clock.now_s)
        self.ca_rotator = CaRotator(core.identity_keeper, fsm, core.proposer, channel, member_keys, clock.now_s)
        self.renewal = CertificateRenewer(core.identity_keeper, fsm, channel)
        self.token_key_rotation = TokenKeyRotator(
            fsm,
            core.proposer,
            leads=lambda: core.raft.is_leader,
            member_keys=member_keys,
            lifetime_s=config.token_key_lifetime_s,
        )
        self.mount_passwords = MountPasswordSealer(
            fsm, core.proposer, leads=lambda: core.raft.is_leader, seal=member_keys.seal
        )
        self.data_keys = DataKeyCipher(lambda: fsm.state, member_keys, clock.now_s)
        self.secret_values = SecretValueCipher(self.data_keys)
        self.logins = RegistryCredentialResolver(lambda: fsm.state, self.secret_values.open, config.credential_helpers)
        self.secrets = SecretReader(fsm, self.secret_values)

    def list_components(self) -> list[Component]:
        return [
            Component("node-certificate", self.renewal.run, optional=False),
            Component("ca", self.ca_rotator.run),
            Component("token-key", self.token_key_rotation.run),
            Component("mount-passwords", self.mount_passwords.run),
            Component("member-key", self.member_key_rotation.run, optional=False),
        ]
