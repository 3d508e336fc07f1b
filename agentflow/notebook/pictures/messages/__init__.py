"""Pictures of nodes and the messages between them.

`spacetime` draws them over time, one `spacetime_band` after another. `topology` draws them on their graph, at the places of
`topology_layout` and in the colours of `topology_legend`, and `topology_film` animates that.
"""
