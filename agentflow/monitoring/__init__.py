"""Logs, traces and metrics for the operators of a cluster.

These modules are imported only when they are used.

* `logs` configures agentflow's logger, and `log_lines` formats records as text or JSON.
* `master_log` logs the decisions of masters: elections, lost workers and failed tasks.
* `traces` exports a node's spans to a collector; `agentflow.execution.telemetry.tracing` creates them.
* `metrics_catalogue` defines every metric. In each process a `Meter` produces a `Reading` from the
  current state of its nodes and from `TraceCounts`, which counts trace records. `metrics` renders
  readings in Prometheus' text format, and `cluster_metrics` collects them for a whole cluster.
* `metrics_files` generates the configuration, alerts and dashboard for Prometheus and Grafana.
"""
