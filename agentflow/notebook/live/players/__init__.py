"""The players of simulations: `player` advances by time, and `nodes` by the events of custom nodes.

`play_head` keeps the position, `diagram` draws the events around it, and `topology` the nodes on their graph.
`logs` encodes the Raft logs.
"""
