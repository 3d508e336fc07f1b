"""The same cluster in virtual time: a simulated minute takes a moment, and one seed gives one history.

`Simulation` is a `ClusterAPI` like `Cluster`, on a `VirtualBackend`. Its `World` holds all state that changes in virtual
time. Each action of the user, such as killing a node or submitting a run, is an `Act` in the `Journal`. The seed and the
journal together determine the run, so any moment of it can be recomputed.

`sim.run_for(5)`:

1. The `VirtualDriver` takes the next scheduled event: a message arrives, a timer fires or a task ends.
2. It sets the clock to that time, and the host passes the event to its state machine (see `agentflow.runtime`).
3. If the run is checked as it proceeds, `WorldChecker.check_new` examines the new records every few steps.

`sim.rewind(to=3)`:

1. `Checkpoints.before` returns the latest copy of the world from before that time; without one, a new `World` is built.
2. `replay` applies the journal's actions to it up to that time, without calling the functions of tasks again.
3. `Timeline` compares the replayed trace with the original. A difference is an error: some code used random numbers or a
   clock that the seed does not control.

The modules:

- The simulation: `simulation` (the public class), `backend`, `spec` (its settings), `world`, `simulated_host`, `requests`
  (from clients), `deferred_replies`, `ports` (the protocols between them), and `model_driver` (rounds and Byzantine nodes).
- Agents: `agents` (their bus) and `agent_loop` (asyncio in virtual time).
- Locks: `locks` (leases in virtual time) and `lock_handles` (`sim.lock`).
- The package `replaying` records the user's actions, and rewinds and repeats a run.
- Driving a run: `manual_control` (single messages and timers), `fault_plan`, `workloads`, and the fuzzer's `data_load`,
  `lock_load` and `operator_load`. `sweep` runs many seeds, in parallel through `in_processes`.
- Checking: `checker` applies `agentflow.check`, and `states` evaluates the user's properties after each event.
  `node_edits` notices what a scenario does to its nodes, which the replay must repeat. `rejection` keeps the failure of
  an exercise's test.
- For views: `story` (commentary on a scenario) and `node_states` (the attributes of custom nodes over time).
"""
