# Alerts for agentflow's metrics. Each concerns the cluster of one Prometheus job.
groups:
  - name: agentflow
    rules:
      - alert: AgentflowNoLeader
        # there has been no leader for 30 seconds
        # A master that is down has no series, and the sum of no series is empty, not 0. So this starts from the jobs that should
        # have a leader: those with a master today or in the last day, and the named one if a node of it does not answer.
        expr: >-
          group by (job) (
            last_over_time(agentflow_raft_is_leader[1d]) or agentflow_node_up{role="master"} or up{job="agentflow"} == 0
          )
          unless on (job) agentflow_raft_is_leader == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: No master of {{ $labels.job }} leads
          description: No runs can be submitted and no tasks start. Check that a majority of the masters is up and that they can reach each other.

      - alert: AgentflowNodeDown
        # a node has not answered for a minute
        # A node that is down reports nothing, so look back one day for the nodes that existed.
        # All targets of the named job are nodes, including those that never answered.
        expr: >-
          (up == 0 and on (job, instance) last_over_time(agentflow_build_info[1d]))
          or up{job="agentflow"} == 0
          or agentflow_node_up == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ or $labels.node $labels.instance }} of {{ $labels.job }} is down'
          description: Check the end of its log, then restart it. It rejoins the cluster automatically.

      - alert: AgentflowLeaderChanges
        # more than 3 leaders were elected in 15 minutes
        expr: sum by (job) (increase(agentflow_elections_total{outcome="won"}[15m])) > 3
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }} has elected {{ $value | printf "%.0f" }} leaders in 15 minutes'
          description: Masters miss heartbeats when they are overloaded or their disks are slow. Give them more resources or a longer --election-timeout-ms.

      - alert: AgentflowMasterBehind
        # a master is 1,000 entries behind the others for 2 minutes
        expr: >-
          max by (job) (agentflow_raft_commit_index)
          - on (job) group_right () agentflow_raft_applied_index > 1000
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.node }} of {{ $labels.job }} is {{ $value | printf "%.0f" }} entries behind'
          description: If another master is lost now, the cluster may stall until this one has caught up. Check its disk and its network.

      - alert: AgentflowDiskSlow
        # one in 100 writes to a master's disk takes more than 0.1 seconds, for 10 minutes
        expr: >-
          histogram_quantile(0.99, sum by (job, node, le) (rate(agentflow_disk_write_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The disk of {{ $labels.node }} takes {{ $value | humanizeDuration }} for a write'
          description: Every submission and report waits for a majority of the disks. Give the masters dedicated disks.

      - alert: AgentflowDiskFails
        # a master's disk has failed a write
        expr: sum by (job, node) (increase(agentflow_disk_failures_total[5m])) > 0
        labels:
          severity: critical
        annotations:
          summary: The disk of {{ $labels.node }} refuses writes
          description: The master does not respond until its disk works again. Check whether it is full.

      - alert: AgentflowWorkersLost
        # a worker was declared dead in the last 15 minutes
        expr: sum by (job) (increase(agentflow_workers_lost_total[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }} has lost workers'
          description: Their tasks are rescheduled. Workers that die repeatedly are often out of memory.

      - alert: AgentflowTasksWait
        # a task has waited for more than 10 minutes, for 5 minutes
        expr: max by (job) (agentflow_queue_oldest_seconds) > 600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A task of {{ $labels.job }} has waited for {{ $value | humanizeDuration }}'
          description: Either all slots are taken, or no worker has the resources that the task needs. run.explain(task) says which.

      - alert: AgentflowTasksFail
        # more than a fifth of the attempts fail, for 5 minutes
        expr: >-
          sum by (job) (rate(agentflow_attempts_total{outcome="failed"}[15m]))
          / sum by (job) (rate(agentflow_attempts_total[15m])) > 0.2
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanizePercentage }} of the attempts of {{ $labels.job }} fail'
          description: run.frames.errors() has the errors of a run, the most frequent first.

      - alert: AgentflowPeersRefused
        # a peer was refused in the last 15 minutes
        expr: sum by (job, reason) (increase(agentflow_peers_refused_total[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }} refuses peers: {{ $labels.reason }}'
          description: The node's log names the peers. Certificates may have expired, or this may be an intrusion attempt.

      - alert: AgentflowCertificateExpires
        # the certificate of a node expires in less than a week
        expr: min by (job, node) (agentflow_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        labels:
          severity: warning
        annotations:
          summary: 'The certificate of {{ $labels.node }} of {{ $labels.job }} expires in {{ $value | humanizeDuration }}'
          description: Run the same `agentflow certs` again and copy the new folder to the node. No restart is needed.

      - alert: AgentflowLocksLost
        # a lock was lost while it was held, in the last 15 minutes
        expr: sum by (job) (increase(agentflow_locks_lost_total[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: A lock holder in {{ $labels.job }} has lost its lock
          description: The database did not answer in time, or the holder was stalled. Only fencing tokens can reject its later writes.
