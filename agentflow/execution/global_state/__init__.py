"""Keeps calls on the threads of one process from mixing their seeded random numbers and their charts.

Hooks inside the libraries notice when a call seeds a global generator or uses pyplot, whichever code or alias does so.
The call then has a `Share` of that state until it ends. Everything else in the process keeps using the program's.

Draws are routed from the first seed of a call until the patches are removed. Before that, only seeding is hooked.

- `calls` knows which call is running, and which one has the turn. `threads` makes a call's threads a part of it.
- `numpy_generator` can route every draw, so calls that seed NumPy need no turn and run in parallel. `numpy_lock` is where a
  draw is routed, or watched for the cache.
- `python_generator`, `torch_generator`, `figures` and `rc_params` cannot see every use, so such calls take turns. With
  `task_seed=`, most need no turn for `random`.
- `early_draws` delays a first seed until the draws that began without routing have ended.
- `hooks` installs them. A process that runs one call at a time needs none.
- `streams` makes the copy of a generator draw other numbers, and `chart_settings` captures Matplotlib's settings.
- `callers` tells from the stack on whose behalf a hook runs, and `entropy` whether a draw there may affect a result.
"""
