"""Connections between the processes of a cluster: one TCP connection per pair, with mutual TLS 1.3.

A peer must present a certificate of this cluster, and may send only the messages that its role permits.

**Usage.** `Links` sends nodes' messages to other processes, and carries requests and their replies. It needs
`Credentials`, which read a folder that `agentflow.transport.certificates` has filled::

    links = Links(Credentials("certs/m1"), "m1", receive=host_deliver, address_of=addresses.get)
    await links.listen(port=6767)
    links.keep("m2")

**Refused peers.** `Links.refused` counts refusals by `Reason` and keeps the newest. Each reason is logged at
most once a minute.

**To read the code:** `links` is the interface, `connections` performs handshakes and tracks peers, and `link`
is one connection with its send queue. `tunnel` (TLS) and `frames` work on bytes and do no I/O. `permissions`
lists what each role may send, and `limits` how much.
"""

from agentflow.transport.certificates import Role as Role
from agentflow.transport.tcp.credentials import Credentials as Credentials
from agentflow.transport.tcp.frames import Roster as Roster
from agentflow.transport.tcp.limits import Limits as Limits
from agentflow.transport.tcp.links import Links as Links
from agentflow.transport.tcp.peer import Address as Address
from agentflow.transport.tcp.peer import Peer as Peer
from agentflow.transport.tcp.refusals import Reason as Reason
from agentflow.transport.tcp.refusals import Refusal as Refusal
from agentflow.transport.tcp.refusals import Refusals as Refusals
from agentflow.transport.tcp.refusals import Tally as Tally
