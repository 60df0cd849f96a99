# The rules aggregate, so that an alert continues when another controller becomes the leader.
groups:
  - name: roster
    rules:
      - alert: ServiceBelowCount
        expr: max by (stack, service) (roster_service_desired_replicas - roster_service_ready_replicas) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.stack }}/{{ $labels.service }} lacks {{ $value }} replicas"
          description: "Run `rctl why {{ $labels.stack }}/{{ $labels.service }}`."
      - alert: ServiceKeepsRestarting
        expr: max by (stack, service) (increase(roster_service_restarts_total[15m])) > 3
        for: 5m
        annotations:
          summary: "A replica of {{ $labels.stack }}/{{ $labels.service }} keeps restarting"
          description: "Run `rctl why {{ $labels.stack }}/{{ $labels.service }}`."
      - alert: NodeDown
        expr: min by (node) (roster_node_ready) == 0 unless on (node) roster_node_availability{availability="Maintenance"}
        for: 30s
        annotations:
          summary: "Node {{ $labels.node }} is down"
          description: "Run `rctl why {{ $labels.node }}`."
      - alert: JobFailed
        expr: max by (stack, service) (roster_job_failed) == 1
        annotations:
          summary: "The last run of {{ $labels.stack }}/{{ $labels.service }} failed"
          description: "Run `rctl logs {{ $labels.stack }}/{{ $labels.service }}`."
      - alert: SnapshotsMissed
        expr: max by (volume) (roster_volume_missed_snapshots) >= 3
        annotations:
          summary: "Volume {{ $labels.volume }} has no current snapshot"
          description: "Run `rctl ps` for the cause."
      - alert: QuorumLost
        expr: absent(roster_raft_leader == 1 or roster_agent_has_leader == 1)
        for: 30s
        annotations:
          summary: No controller is the leader
          description: "Containers keep running, but none is replaced. Run `rctl cluster status`."
      - alert: LeaderNotScraped
        expr: absent(roster_raft_leader == 1) and on () roster_agent_has_leader == 1
        for: 10m
        annotations:
          summary: The leader's host has no collector, so the alerts about services and nodes have no data
          description: "Activate its node, or choose another leader with `rctl cluster transfer`."
