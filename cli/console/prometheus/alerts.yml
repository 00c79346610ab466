# Alert rules for Prometheus (docs/operating/MONITORING.md). Every NameNode reports the cluster-wide metrics, so their
# alerts drop the instance label.
groups:
  - name: boomfs
    rules:
      - alert: BoomfsNoLeader
        expr: max without (instance) (boomfs_cluster_available) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No NameNode leads. Start a majority of them."

      - alert: BoomfsPartitionDown
        expr: max without (instance) (boomfs_cluster_partition_available) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Partition {{ $labels.partition }} has no leader. Start a majority of its NameNodes."

      - alert: BoomfsTargetDown
        expr: up{job=~"boomfs.*"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."

      - alert: BoomfsNameNodeDown
        expr: max without (instance) (boomfs_cluster_namenode_up) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "NameNode {{ $labels.node }} does not answer the leader. Restart or replace it."

      - alert: BoomfsDataNodeDown
        expr: max without (instance) (boomfs_cluster_datanode_up) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "DataNode {{ $labels.node }} is dead. Restart it, or run boomfs datanode remove."

      - alert: BoomfsNameNodeImpaired
        expr: max without (instance) (boomfs_cluster_namenode_impaired) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "NameNode {{ $labels.node }} is {{ $labels.state }}. See boomfs status."

      - alert: BoomfsDataNodeImpaired
        expr: max without (instance) (boomfs_cluster_datanode_impaired) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "DataNode {{ $labels.node }} is {{ $labels.state }}. See boomfs status."

      - alert: BoomfsMissingBlocks
        expr: max without (instance) (boomfs_cluster_missing_blocks) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Some blocks cannot be read. Restart any dead DataNodes, and run boomfs fsck."

      - alert: BoomfsStripesDependOnOneHost
        expr: max without (instance) (boomfs_cluster_single_host_stripes) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Coded blocks would not survive the loss of one host. Run boomfs fsck."

      - alert: BoomfsOutdatedNameNode
        expr: max without (instance) (boomfs_cluster_refused_datanodes) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A NameNode runs on an older copy of its data directory. Run boomfs fsck."

      - alert: BoomfsDataLost
        expr: max without (instance) (boomfs_cluster_data_losses) > 0
        labels:
          severity: critical
        annotations:
          summary: "File data was lost. Run boomfs lost."

      - alert: BoomfsUnderReplicated
        expr: max without (instance) (boomfs_cluster_under_replicated_blocks) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Blocks stay under-replicated. Check that enough DataNodes are live and have space."

      - alert: BoomfsLowSpace
        expr: max without (instance) (boomfs_cluster_free_bytes / boomfs_cluster_capacity_bytes) < 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Less than 10% of the capacity is free. Remove files or add DataNodes."

      - alert: BoomfsFrequentElections
        expr: sum without (instance, address) (increase(boomfs_namenode_elections_won_total[15m])) > 3
        labels:
          severity: warning
        annotations:
          summary: "The leader changes often. Check the NameNodes' network, disks and load."

      - alert: BoomfsLogDiskFull
        expr: increase(boomfs_namenode_log_full_total[15m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "The log disk of {{ $labels.instance }} is full."

      - alert: BoomfsCheckpointFailing
        expr: increase(boomfs_namenode_failed_checkpoints_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write checkpoints. See its log."

      - alert: BoomfsInvariantViolated
        expr: increase(boomfs_namenode_invariant_violations_total[15m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "A metadata invariant was violated on {{ $labels.instance }}. See its log."

      - alert: BoomfsCorruptReplicas
        expr: increase(boomfs_datanode_bad_replicas_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} found corrupt replicas. Check its disk."

      - alert: BoomfsSnapshotScheduleFailing
        expr: max by (job) (boomfs_cluster_failing_snapshot_schedules) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Scheduled snapshots are not being taken. See boomfs status."

      - alert: BoomfsSavedQueryFailing
        expr: boomfs_saved_query_success == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The saved query {{ $labels.query }} fails. See the NameNode's log."

      - alert: BoomfsViewNotCurrent
        expr: boomfs_view_current == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The view {{ $labels.view }} is not current. See boomfs view list."
