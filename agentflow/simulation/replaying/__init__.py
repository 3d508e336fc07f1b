"""Records what is done to a simulation, and repeats it.

- The user's actions: `journal`; `recording` and `script` write them as Python; `recipe` makes a run a picklable value.
- The past: `timeline`, `replay`, `quiet` (no output during a replay), `moment` (a snapshot) and `determinism` (comparing
  runs). `other_classes` repeats a run with other node classes, and `live_history` repeats a live cluster's.
- `reproduce` repeats and shrinks a violation, and `written_test` writes it as a test.
"""
