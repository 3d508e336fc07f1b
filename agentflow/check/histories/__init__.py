"""Reads the histories of clients, and searches for a linearization. The guide of `agentflow.check` has the steps."""
