"""Runs a user's class with `on_message` and `on_timer` as a state machine.

- `callbacks` is that machine, and `context` the `ctx` that the class receives.
- `callback_tasks` runs the callbacks that are `async def`, and `callback_waits` is what they await.
- `callback_errors` reports an exception in a callback, and `callback_guard` lets a driver interrupt one.
- `stable` computes the changes to a node's `self.stable`.
- `topology` says which nodes are neighbours, and `fixed_draws` replays their random draws.
- `system_model` adds rounds, Byzantine twins and a failure detector. `remote_nodes` are those in another process.
"""
