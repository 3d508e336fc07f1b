"""What those who run a cluster for others look at: logs, traces and metrics.

Nothing here is imported until somebody asks for it.

* `logs` configures agentflow's logger and writes records as lines, for people or as JSON.
* `master_log` and `work_log` tell the log what masters decide: elections, lost workers, failed tasks.
* `traces` sends a node's spans to a collector; `agentflow.execution.tracing` makes them.
* `metrics` writes Prometheus' text format from the readings of each process. A `Meter` makes them: from `TraceCounts`, which
  counts what the trace tells, and from what the nodes are at the moment. `metrics_catalogue` names every metric.
"""
