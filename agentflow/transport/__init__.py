"""How messages travel between nodes: a model of the network, a binary encoding, and TCP connections.

A transport either delivers a message unchanged or reports why it did not.

**Within a process**, the host calls `Network.plan` for each message. The result is a delay for each copy that
arrives, or the reason why none does: `partition`, `cut` or `loss`. The host holds the message meanwhile; the
`Network` only decides. A live cluster and the simulator therefore share it, and
`cluster.network.isolate("worker-1")` works in both.

**Between processes**, messages are encoded by `codec` and sent over `tcp`, which has its own guide. Processes
authenticate each other with the certificates that `certificates` issues and `certificate_folder` manages.
`http` is the web server for metrics, dashboards and webhooks.

**To read the code**, start with the protocols in `base`, then `network`.
"""
