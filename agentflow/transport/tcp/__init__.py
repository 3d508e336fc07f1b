"""How processes of a cluster talk: one TCP connection a pair, TLS 1.3 both ways, certificates of the cluster's own.

Law: nobody is heard who has not shown a certificate of this cluster, and nobody says more than its role may.

**What is it for?** `Links` sends the messages of nodes to other processes, and carries requests with answers. It needs
`Credentials`, the folder that `agentflow.transport.certificates` fills for each node::

    links = Links(Credentials("certs/m1"), "m1", receive=host_deliver, address_of=addresses.get)
    await links.listen(port=6767)
    links.keep("m2")

**Why was somebody refused?** `Links.refused` counts by `Reason` and has the newest as rows; the log has a line a minute for
each reason.

**To read the code**: `links` is what is said, `connections` who is connected, `link` one connection with its queue. `tunnel`
(TLS) and `frames` are functions of bytes. `wire` has what the frames hold, `permissions` who may say what, `limits` how much.
"""

from agentflow.transport.certificates import Role
from agentflow.transport.tcp.credentials import Credentials
from agentflow.transport.tcp.limits import Limits
from agentflow.transport.tcp.links import Links
from agentflow.transport.tcp.peer import Address, Peer
from agentflow.transport.tcp.refusals import Reason, Refusal, Refusals, Tally
from agentflow.transport.tcp.wire import Roster

__all__ = [
    "Address",
    "Credentials",
    "Limits",
    "Links",
    "Peer",
    "Reason",
    "Refusal",
    "Refusals",
    "Role",
    "Roster",
    "Tally",
]
