"""Only for `files`, which users' own pickles name. The code is in `agentflow.execution.fingerprints`."""
