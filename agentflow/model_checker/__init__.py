"""The model checker: every order of messages, timers, crashes and random draws of nodes that a user wrote.

- `explore`: the function and its arguments. `explorer`: how the time is spent.
- `problem`: what is explored, and the model that grows when code reads the time, a draw, requests or messages.
- One node: `frozen` (its state as a value), `draws`, `timers`, `node_runner` (one callback), `local_states` (the cache).
- All nodes: `space`, `requests`, `invariants`, and `way` (one order of events).
- Searches: `random_walks` with `clocks`, `liveness`, `complete_search` with `symmetry`, `exact_search`, and their loop in
  `search_result`.
- Before a proof: `audit` and `cross_check`.
- Results: `shorten`, `counterexample`, `exploration`, `call`, `progress`.
"""
