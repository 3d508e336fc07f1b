"""The state of a cluster or a run as plain data, ready to be drawn.

`statuses` defines the data, and `clusters`, `runs` and `details` read it. For a run, `run_facts` says what
the client must provide, `functions` names and times its functions, `failures` groups its errors by cause,
`arguments` finds a task's call, `disclosure` decides what is shown
of a call, `descriptions` adds the calls of its inputs,
`output` reads what it prints, and `provenance` says which results came
from the cache, and `stale_results` which from code that has been edited since.
`work` merges a cluster's runs by name and measures its throughput, and `slots` sums up its workers. The rest is computed from the
trace: `milestones` finds faults and elections, `spacetime` builds space-time diagrams, `graph_run` follows
custom nodes on their graph, and `narration` writes their headlines. `captions` tells what masters did, for the player
and for `film_script`. `message_labels` and `record_labels` describe single messages and
events, and `field_selector` reads the field that the user chose to show. `traffic` counts the messages between agents.

Invariant: a status is read in one iteration of the loop and is immutable. Drawing it never queries the cluster.
"""

import lazy_loader as _lazy_loader

__getattr__, __dir__, __all__ = _lazy_loader.attach_stub(__name__, __file__)
