"""The same cluster in virtual time: what takes a minute takes a moment, and one seed is one history.

`Simulation` is a `ClusterAPI` like `Cluster`, on a `VirtualBackend`. Its `World` holds everything that changes in virtual
time. What a person does from outside (kill a node, submit a run) is an `Act` in the `Journal`. Seed and journal
together determine the run, so any moment of it can be computed again.

`sim.run_for(5)`:

1. `VirtualDriver.run_for` takes the next thing that is planned: a message arrives, a timer is due, work ends.
2. It sets the clock to that moment, and the host gives the event to its machine (the guide of `agentflow.runtime`).
3. Every few steps `Judge.go_on` checks what happened, if the run is judged while it goes on.

`sim.rewind(to=3)`:

1. `Copies.before` gives the latest copy of the world from before that moment; without one, a new `World` begins.
2. `replay` repeats the acts of the journal on it, up to the moment, without calling the functions of tasks again.
3. `Timeline._check_same_trace` holds the repeated trace against the first one. If they differ, something took random numbers or the time
   from outside the seed, and that is an error.

The modules:

- `simulation`, `backend`, `world`, `simulated_host`: the class, how time moves, and what has a state.
- `journal`, `recording`, `script`, `recipe`: what was done from outside, also as Python and as a value.
- `timeline`, `checkpoints`, `replay`, `determinism`, `moment`: going back, and the proof that this is possible.
- `other_classes`: the same run again with other classes for the nodes.
- `live_story`: what was done to a live cluster, to be done again here.
- `manual_control`, `timers`, `requests`: one message, one timer, one request at a time.
- `fault_plan`, `workloads`, `sweep`: what breaks the cluster, what keeps it busy, and many seeds at once
  (`in_processes` spreads them over the processors). `data_load` is the fuzzer's workload on large values.
- `story`: what there is to see in a run, step by step.
- `node_states`: what nodes of one's own hold, and since when.
- `judge`, `reproduce`: what the judges of `agentflow.check` say, and how to see a violation again.
- `states`, `watching`, `quiet`: the state after each event, for properties of one's own; a run that is over is made
  again for them.
- `written_test`, `definitions`: a violation as a test.
"""
