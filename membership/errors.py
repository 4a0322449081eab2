"""Exception hierarchy of the membership package.

```
MembershipError
├── ConfigError (also ValueError)        invalid settings, with the reasons
├── MetaTooLarge (also ValueError)       meta, vitals or a user event over the limit
├── KeyringError (also ValueError)       an invalid key, or a key that cannot be used or removed
├── NotRunning                           the driver's run() is not in progress
├── ExchangeRefused                      the other member refused an exchange
└── CodecError (also ValueError)         bytes that are not a valid message
    ├── NotSealedForUs                   no key of the keyring decrypts the packet
    └── VersionMismatch                  no protocol version in common with the sender
```
"""


class MembershipError(Exception):
    """Base class of all membership errors."""


class ConfigError(MembershipError, ValueError):
    """A setting, or a combination of settings, is invalid. The message says why."""


class MetaTooLarge(MembershipError, ValueError):
    """A member's metadata, its vitals (metrics) or a user event exceeds the size limit."""


class KeyringError(MembershipError, ValueError):
    """A key has the wrong length, is unknown, or cannot be removed because it is in use."""


class NotRunning(MembershipError):
    """The operation requires `Membership.run` to be running."""


class ExchangeRefused(MembershipError):
    """The peer rejected a request sent over a stream. The message gives the peer's reason."""


class CodecError(MembershipError, ValueError):
    """The bytes are not a valid message, or a field is over its limit."""


class NotSealedForUs(CodecError):
    """No key of the keyring decrypts the packet: it is invalid, or from another cluster."""


class VersionMismatch(CodecError):
    """The sender and this code have no protocol version in common."""
