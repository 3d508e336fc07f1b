"""Keeps calls on the threads of one process from mixing their seeded random numbers and their charts.

Hooks inside the libraries notice when a call seeds a global generator or uses pyplot, whichever code or alias does so.
The call then has a `Share` of that state until it ends. Everything else in the process keeps using the program's.

- `calls` knows which call is running, and which one has the turn. `threads` makes a call's threads a part of it.
- `numpy_generator` sees every draw, so calls that seed NumPy need no turn and run in parallel.
- `python_generator`, `torch_generator`, `figures` and `rc_params` cannot see every use, so such calls take turns. With
  `task_seed=`, most need no turn for `random`.
- `hooks` installs them. A process that runs one call at a time needs none.
"""
