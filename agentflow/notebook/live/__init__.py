"""Live views: what a cluster, a run and a simulation look like while they go on, and the clicks that act on them.

`scene` says what a view shows, as plain data, and what its buttons do; `cluster`, `run`, `player` and `tables` are
the kinds of scene. `tail` reads new records of the trace. `feed` reads a cluster for all its views and runs their
actions. `widget` alone knows anywidget, `frontend` puts the JavaScript together, and `session` shows views and
replaces those that have ended by their stills.

Of the player, `play_head` moves time, `diagram` draws what happens around the cursor, and `nodes` is the player of a user's own algorithm: it
goes event by event, and shows what each node holds.
"""
