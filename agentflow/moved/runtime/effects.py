"""`Host`, under the name that it had in release 0.4."""

from agentflow.runtime.host import Host as Effects

__all__ = ["Effects"]
