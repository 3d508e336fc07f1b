"""Checks Raft's properties and the masters' tables in a trace. The guide of `agentflow.check` has the steps."""
