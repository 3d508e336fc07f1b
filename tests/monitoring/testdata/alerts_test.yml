# Each alert fires where it should, and not before. `promtool test rules` reads this beside a copy of the alerts.
rule_files:
  - alerts.yml
evaluation_interval: 15s

tests:
  - name: no leader, then one
    interval: 15s
    input_series:
      - series: agentflow_raft_is_leader{job="etl", instance="a", node="m1"}
        values: 1 0 0 0 0 1
      - series: agentflow_raft_is_leader{job="etl", instance="b", node="m2"}
        values: 0 0 0 0 0 0
      - series: agentflow_raft_is_leader{job="other", instance="c", node="m1"}
        values: 1x10
    alert_rule_test:
      - {alertname: AgentflowNoLeader, eval_time: 30s, exp_alerts: []}
      - alertname: AgentflowNoLeader
        eval_time: 45s
        exp_alerts:
          - exp_labels: {severity: critical, job: etl}
            exp_annotations:
              summary: No master of etl leads
              description: No runs can be submitted and no tasks start. Check that a majority of the masters is up and that they can reach each other.
      - {alertname: AgentflowNoLeader, eval_time: 75s, exp_alerts: []}

  - name: a node that does not answer any more, among others that never were agentflow's
    interval: 15s
    input_series:
      - series: up{job="etl", instance="a"}
        values: 1 1 0x20
      - series: up{job="etl", instance="b"}
        values: 1x22
      - series: up{job="web", instance="c"}
        values: 0x22
      - series: up{job="etl", instance="not agentflow"}
        values: 0x22
      - series: agentflow_build_info{job="etl", instance="a", version="1", python="3"}
        values: 1 1 stale
      - series: agentflow_node_up{job="notebook", instance="d", node="worker-1", role="worker"}
        values: 0x22
    alert_rule_test:
      - alertname: AgentflowNodeDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: etl, instance: a}
            exp_annotations:
              summary: a of etl is down
              description: Check the end of its log, then restart it. It rejoins the cluster automatically.
          - exp_labels: {severity: warning, job: notebook, instance: d, node: worker-1, role: worker}
            exp_annotations:
              summary: worker-1 of notebook is down
              description: Check the end of its log, then restart it. It rejoins the cluster automatically.

  - name: leaders that change all the time
    interval: 1m
    input_series:
      - series: agentflow_elections_total{job="etl", node="m1", outcome="won"}
        values: 0 0+1x20
      - series: agentflow_elections_total{job="calm", node="m1", outcome="won"}
        values: 0 1x20
      - series: agentflow_elections_total{job="calm", node="m1", outcome="lost"}
        values: 0 0+1x20
    alert_rule_test:
      - alertname: AgentflowLeaderChanges
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: etl}
            exp_annotations:
              summary: etl has elected 15 leaders in 15 minutes
              description: Masters miss heartbeats when they are overloaded or their disks are slow. Give them more resources or a longer --election-timeout-ms.

  - name: a master that does not keep up
    interval: 1m
    input_series:
      - series: agentflow_raft_commit_index{job="etl", instance="a", node="m1"}
        values: 5000x10
      - series: agentflow_raft_applied_index{job="etl", instance="a", node="m1"}
        values: 5000x10
      - series: agentflow_raft_applied_index{job="etl", instance="b", node="m2"}
        values: 3000x10
    alert_rule_test:
      - alertname: AgentflowMasterBehind
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: etl, instance: b, node: m2}
            exp_annotations:
              summary: m2 of etl is 2000 entries behind
              description: If another master is lost now, the cluster may stall until this one has caught up. Check its disk and its network.

  - name: a slow disk, and a full one
    interval: 1m
    input_series:
      - series: agentflow_disk_write_duration_seconds_bucket{job="etl", node="m1", le="0.1"}
        values: 0x20
      - series: agentflow_disk_write_duration_seconds_bucket{job="etl", node="m1", le="0.25"}
        values: 0+100x20
      - series: agentflow_disk_write_duration_seconds_bucket{job="etl", node="m1", le="+Inf"}
        values: 0+100x20
      - series: agentflow_disk_write_duration_seconds_bucket{job="etl", node="m2", le="0.1"}
        values: 0+100x20
      - series: agentflow_disk_write_duration_seconds_bucket{job="etl", node="m2", le="+Inf"}
        values: 0+100x20
      - series: agentflow_disk_failures_total{job="etl", node="m1"}
        values: 0x15 1x5
      - series: agentflow_disk_failures_total{job="etl", node="m2"}
        values: 0x20
    alert_rule_test:
      - {alertname: AgentflowDiskFails, eval_time: 14m, exp_alerts: []}
      - alertname: AgentflowDiskFails
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: critical, job: etl, node: m1}
            exp_annotations:
              summary: The disk of m1 refuses writes
              description: The master does not respond until its disk works again. Check whether it is full.
      - {alertname: AgentflowDiskSlow, eval_time: 8m, exp_alerts: []}
      - alertname: AgentflowDiskSlow
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: etl, node: m1}
            exp_annotations:
              summary: The disk of m1 takes 248.5ms for a write
              description: Every submission and report waits for a majority of the disks. Give the masters dedicated disks.

  - name: work that fails, waits, or loses its workers and locks; peers that are refused
    interval: 1m
    input_series:
      - series: agentflow_workers_lost_total{job="etl", node="m1"}
        values: 0x5 1x25
      - series: agentflow_locks_lost_total{job="etl", node="w1"}
        values: 0x5 1x25
      - series: agentflow_peers_refused_total{job="etl", node="m1", reason="expired certificate"}
        values: 0x5 1x25
      - series: agentflow_peers_refused_total{job="etl", node="m1", reason="another cluster"}
        values: 0x30
      - series: agentflow_queue_oldest_seconds{job="etl", instance="a"}
        values: 0+60x30
      - series: agentflow_attempts_total{job="etl", node="w1", outcome="completed"}
        values: 0+3x30
      - series: agentflow_attempts_total{job="etl", node="w1", outcome="failed"}
        values: 0+1x30
      - series: agentflow_attempts_total{job="calm", node="w1", outcome="completed"}
        values: 0+9x30
      - series: agentflow_attempts_total{job="calm", node="w1", outcome="failed"}
        values: 0+1x30
    alert_rule_test:
      - {alertname: AgentflowWorkersLost, eval_time: 4m, exp_alerts: []}
      - alertname: AgentflowWorkersLost
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: etl}
            exp_annotations:
              summary: etl has lost workers
              description: Their tasks are rescheduled. Workers that die repeatedly are often out of memory.
      - {alertname: AgentflowLocksLost, eval_time: 4m, exp_alerts: []}
      - alertname: AgentflowLocksLost
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: etl}
            exp_annotations:
              summary: A lock holder in etl has lost its lock
              description: The database did not answer in time, or the holder was stalled. Only fencing tokens can reject its later writes.
      - {alertname: AgentflowPeersRefused, eval_time: 4m, exp_alerts: []}
      - alertname: AgentflowPeersRefused
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: etl, reason: expired certificate}
            exp_annotations:
              summary: 'etl refuses peers: expired certificate'
              description: The node's log names the peers. Certificates may have expired, or this may be an intrusion attempt.
      - {alertname: AgentflowTasksWait, eval_time: 12m, exp_alerts: []}
      - alertname: AgentflowTasksWait
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: etl}
            exp_annotations:
              summary: A task of etl has waited for 20m 0s
              description: Either all slots are taken, or no worker has the resources that the task needs. run.explain(task) says which.
      - {alertname: AgentflowTasksFail, eval_time: 3m, exp_alerts: []}
      - alertname: AgentflowTasksFail
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: etl}
            exp_annotations:
              summary: 25% of the attempts of etl fail
              description: run.frames.errors() has the errors of a run, the most frequent first.

  - name: a certificate that expires in a week, and one that lasts
    interval: 1h
    input_series:
      - series: agentflow_certificate_expiry_timestamp_seconds{job="etl", node="m1"}
        values: 691200x30
      - series: agentflow_certificate_expiry_timestamp_seconds{job="etl", node="m2"}
        values: 31536000x30
    alert_rule_test:
      - {alertname: AgentflowCertificateExpires, eval_time: 23h, exp_alerts: []}
      - alertname: AgentflowCertificateExpires
        eval_time: 26h
        exp_alerts:
          - exp_labels: {severity: warning, job: etl, node: m1}
            exp_annotations:
              summary: The certificate of m1 of etl expires in 6d 22h 0m 0s
              description: Run the same `agentflow certs` again and copy the new folder to the node. No restart is needed.
