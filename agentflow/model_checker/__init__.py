"""The model checker: explores every order of messages, timers, crashes and random draws for custom nodes.

`explore` is the entry point. It validates its arguments into a `Problem`, and `explorer` divides the time between the
searches.

- The model: `problem` has the assumptions of a search, which are relaxed when the user's code reads the time, a random
  number, the requests or the messages in flight.
- One node: `frozen` turns its state into a hashable value, `node_runner` runs one callback, `draws` branches on
  `ctx.random`, and `local_states` caches the transitions.
- All nodes: `space` defines global states and events, `requests` the histories of requests, and `path` one execution.
  `invariants` evaluates the properties, the goal and the prune.
- Stages: a `path` begins by repeating the events of the earlier stages, and `off` says what takes no steps in this one.
- Searches: `search` is breadth-first and exhaustive, with optional `symmetry` reduction. `random_walks` samples long
  executions.
- `eventually` properties: `liveness_search` chooses orders of events, among them the `suspects`, and `liveness` simulates
  the recovery after each.
- Large spaces: `set_search` is exhaustive over sets of states, on which `projection` evaluates the properties.
- Other system models: `round_search` searches synchronous rounds, and `round_runs` simulates them. `output_search` proves
  agreement among the many states of Byzantine twins.
- Before a result is called a proof, `audit` checks that callbacks are deterministic, and `cross_check` runs a few real
  simulations. The audit runs `instrumented` code, which records its lines and lets `hash_order` reorder its sets.
- Results: `counterexample` shortens and replays a violation, `confirmation` checks that the replay shows it, and `effects`
  describes its steps; `exploration` has the object that the user gets, and `scope` describes what it covers.
"""
