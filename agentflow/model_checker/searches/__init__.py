"""The searches between which `explorer` divides its time.

- `search` is breadth-first and exhaustive, with optional `symmetry` reduction. `random_walks` samples long executions.
- `eventually` properties: `liveness_search` chooses orders of events, among them the `suspects`, and `liveness` simulates
  the recovery after each.
- Large spaces: `set_search` is exhaustive over sets of states, on which `projection` evaluates the properties.
- Other system models: `round_search` searches synchronous rounds, and `round_runs` simulates them. `output_search` proves
  agreement among the many states of Byzantine twins.
"""
