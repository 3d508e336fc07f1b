"""Course material and demos: textbook algorithms, exercises, Raft scenarios, a fuzzer and a sample workload.

- `algorithms` has the textbook algorithms, with a lesson for each of their rules.
- `exercises` has the self-grading exercises and the grader.
- `workloads` runs Maelstrom's workloads against the user's servers.
- `programs` runs processes in any language as those servers.
- `scenarios` builds classic Raft situations as simulations.
- `fuzzing` simulates random clusters under random faults, for `agentflow fuzz`.
- `stdlib` is the sample workload of `agentflow demo`.
"""
