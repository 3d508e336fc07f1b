"""Simulated users of a cluster: key-value clients, workflows, large values, locks and an operator."""
