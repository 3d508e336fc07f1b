"""How messages get from node to node: the model of a network, and messages as bytes.

Law: a transport delivers a message unchanged, or says why it did not.

**Is a message lost, and when does it arrive?** The host asks `Network.plan` about each message. The answer is a list of
delays, one for each copy that arrives, or the reason why none does: `partition`, `cut` or `loss`. The host holds the
message until then; the `Network` only decides. So a live cluster and the simulator share it, and
`cluster.network.isolate("worker-1")` works in both.

**How do processes talk?** Over `tcp`, which has a guide of its own. `certificates` makes what they prove by who they are.

**To read the code**: `base` has the protocols, `network` the model, and `codec` the format of messages as bytes.
"""
