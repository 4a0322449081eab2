"""Cluster membership and failure detection: SWIM with Lifeguard. This package depends on no other in the project.

**The problem.** Every member must know all others, and learn soon when one fails. With heartbeats from each member to
all others, the load would grow with n². SWIM (Das, Gupta, Motivala 2002) separates the detection of failures from the
dissemination of updates, and keeps the load of each member constant.

**Failure detection** (`probe.py`). In each protocol period, a member pings one other member, in round robin over a
random order (`rotation.py`). If the ack is late, it asks k other members to ping the target, so that one bad link
causes no suspicion. It also pings over a stream, so that a network that loses only UDP causes none either. `rtt.py`
measures the round trips of acks, which define when an ack is late.

**Suspicion** (`suspicion.py`). A member that does not respond is first *suspect*. When it hears of the suspicion, it
refutes it by announcing itself with a higher *incarnation*, a number that only the member itself may raise. If it does
not refute in time, it is *dead*. `member.py` has the states, and the order in which claims override each other (SWIM
§4.2). `view.py` applies claims to the member table in that order, so repeated, late and replayed claims change nothing.
`store.py` keeps a member's own incarnation over restarts.

**Dissemination** (`dissemination.py`, `packing.py`). Updates are piggybacked on pings and acks, each O(log n) times,
and also sent in gossip rounds (`gossip.py`). Vitals (`vitals.py`), which are small application metrics such as a node's
load, have a queue of their own and only get the packet space that updates leave free. Gossip reaches all members only
with high probability. Therefore members also exchange their whole state: with a random member at intervals, when they
join, and with dead members, which heals partitions (`anti_entropy.py`). The application can send events to all members
by the same means (`events.py`).

**Distances** (`coordinates.py`). Acks carry network coordinates (Vivaldi), which estimate the round-trip time between
any two members.

**Local health** (Lifeguard: Dadgar, Phillips, Currey 2018). Most false suspicions come from members that are slow
themselves. `awareness.py` counts the signs of that (missing acks and nacks, suspicions of this member), and lengthens
this member's timeouts accordingly. A suspicion begins with a long timeout, which each independent accuser shortens
(`suspicion.py`). The next packet to a suspect tells it of the suspicion (the buddy system, `packing.py`).

**Differences from memberlist**, whose defaults are the same: updates are sent immediately, in short bursts
(`gossip.py`). Indirect probes start before half the period is over, and a period ends early if all helpers (the members
asked to probe) respond with nacks (`probe.py`). A member that missed a refutation gets it from the member that it
suspects (`swim.py`). A joining member exchanges state twice (`anti_entropy.py`).

**Structure.** `swim.py` is a pure core with one entry point: `Swim.handle(input, now_s)` takes an input of `inputs.py`
(a packet, a timer of `timers.py`, or a call) and returns effects of `effects.py`. It imports no trio, socket, time or
random; `randomness.py` is the Protocol of the generator that it is given. `driver.py` performs the effects on trio,
with `timer_queue.py`, `joining.py` and `changes.py`. `messages.py` defines the messages, `codec.py` their encoding,
with limits for every field. `keyring.py` encrypts packets, and `key_distribution.py` changes the keys of the whole
cluster. `transport.py` has UDP and the Protocols of the network; `memory.py` and `faults.py` are a simulated network
with packet loss, delay, duplication and partitions. `config.py` explains each setting and has the presets `lan`, `wan`
and `local`. `counters.py` and `health.py` are the metrics, and `errors.py` is the exception hierarchy.
`former_names.py` keeps renamed parameters working under their old names.
"""

from membership.changes import Subscription
from membership.config import PRESETS, SwimConfig, lan, local, wan
from membership.coordinates import Coordinate
from membership.driver import EXCHANGE_KINDS, Membership
from membership.effects import Change, MemberChanged, MemberConflict, MemberReaped, UserEventHeard, VitalsChanged
from membership.errors import (
    CodecError,
    ConfigError,
    ExchangeRefused,
    KeyringError,
    MembershipError,
    MetaTooLarge,
    NotRunning,
    NotSealedForUs,
    VersionMismatch,
)
from membership.health import Health
from membership.inputs import Peer
from membership.joining import JoinReport
from membership.key_distribution import KeyReport, fingerprint
from membership.keyring import KEY_BYTES, MAX_KEYS, Keyring
from membership.member import Address, Member, MemberState
from membership.messages import MAX_EVENT_BYTES, MAX_META_BYTES, MAX_VITALS_BYTES, KeyOperation, UserEvent
from membership.store import FileIncarnationStore, IncarnationStore, MemoryIncarnationStore
from membership.transport import PacketTransport, StreamExchange, UdpTransport

__all__ = [
    "EXCHANGE_KINDS",
    "KEY_BYTES",
    "MAX_EVENT_BYTES",
    "MAX_KEYS",
    "MAX_META_BYTES",
    "MAX_VITALS_BYTES",
    "PRESETS",
    "Address",
    "Change",
    "CodecError",
    "ConfigError",
    "Coordinate",
    "ExchangeRefused",
    "FileIncarnationStore",
    "Health",
    "IncarnationStore",
    "JoinReport",
    "KeyOperation",
    "KeyReport",
    "Keyring",
    "KeyringError",
    "Member",
    "MemberChanged",
    "MemberConflict",
    "MemberReaped",
    "MemberState",
    "Membership",
    "MembershipError",
    "MemoryIncarnationStore",
    "MetaTooLarge",
    "NotRunning",
    "NotSealedForUs",
    "PacketTransport",
    "Peer",
    "StreamExchange",
    "Subscription",
    "SwimConfig",
    "UdpTransport",
    "UserEvent",
    "UserEventHeard",
    "VersionMismatch",
    "VitalsChanged",
    "fingerprint",
    "lan",
    "local",
    "wan",
]
