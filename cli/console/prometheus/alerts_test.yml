# Run with `promtool test rules`. Each series is healthy, or only briefly unhealthy, for 30 minutes and then fails.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'boomfs_cluster_available{instance="a"}', values: 1x29 0x29 }
      - { series: 'boomfs_cluster_available{instance="b"}', values: 0x29 0x29 }
      - { series: 'boomfs_cluster_partition_available{instance="a",partition="/p"}', values: 1x29 0x29 }
      - { series: 'up{job="boomfs",instance="a"}', values: 1x29 0x29 }
      - { series: 'boomfs_cluster_namenode_up{instance="a",node="7"}', values: 1x29 0x29 }
      - { series: 'boomfs_cluster_datanode_up{instance="a",node="7"}', values: 1x29 0x29 }
      - { series: 'boomfs_cluster_datanode_up{instance="b",node="7"}', values: 1x29 0x29 }
      - { series: 'boomfs_cluster_namenode_impaired{instance="a",node="7",state="stalled"}', values: 0x29 1x29 }
      - { series: 'boomfs_cluster_datanode_impaired{instance="a",node="7",state="slow"}', values: 0x29 1x29 }
      - { series: 'boomfs_cluster_missing_blocks{instance="a"}', values: 0x19 1x1 0x7 9x29 }
      - { series: 'boomfs_cluster_single_host_stripes{instance="a"}', values: 0x19 5x39 }
      - { series: 'boomfs_cluster_refused_datanodes{instance="a"}', values: 0x29 1x29 }
      - { series: 'boomfs_cluster_data_losses{instance="a"}', values: 0x29 1x29 }
      - { series: 'boomfs_cluster_under_replicated_blocks{instance="a"}', values: 0x19 5x39 }
      - { series: 'boomfs_cluster_free_bytes{instance="a"}', values: 11x29 9x29 }
      - { series: 'boomfs_cluster_capacity_bytes{instance="a"}', values: 100x59 }
      - { series: 'boomfs_namenode_elections_won_total{instance="a",address="a:1"}', values: 0x19 1x9 2+1x29 }
      - { series: 'boomfs_namenode_log_full_total{instance="a"}', values: 0x29 1+1x29 }
      - { series: 'boomfs_namenode_failed_checkpoints_total{instance="a"}', values: 0x29 1+1x29 }
      - { series: 'boomfs_namenode_invariant_violations_total{instance="a"}', values: 0x29 1+1x29 }
      - { series: 'boomfs_datanode_bad_replicas_total{instance="a"}', values: 0x29 1+1x29 }
      - { series: 'boomfs_saved_query_success{query="q"}', values: 1x29 0x29 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 29m, exp_samples: [] }
    alert_rule_test:
      - alertname: BoomfsNoLeader
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "No NameNode leads. Start a majority of them." }
      - alertname: BoomfsPartitionDown
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: critical, partition: "/p" }
            exp_annotations: { summary: "Partition /p has no leader. Start a majority of its NameNodes." }
      - alertname: BoomfsNameNodeImpaired
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: warning, node: "7", state: stalled }
            exp_annotations: { summary: "NameNode 7 is stalled. See boomfs status." }
      - alertname: BoomfsDataNodeImpaired
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: warning, node: "7", state: slow }
            exp_annotations: { summary: "DataNode 7 is slow. See boomfs status." }
      - alertname: BoomfsTargetDown
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: warning, job: "boomfs", instance: "a" }
            exp_annotations: { summary: "a cannot be scraped." }
      - alertname: BoomfsNameNodeDown
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: warning, node: "7" }
            exp_annotations: { summary: "NameNode 7 does not answer the leader. Restart or replace it." }
      - alertname: BoomfsDataNodeDown
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: warning, node: "7" }
            exp_annotations: { summary: "DataNode 7 is dead. Restart it, or run boomfs datanode remove." }
      - alertname: BoomfsMissingBlocks
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "Some blocks cannot be read. Restart any dead DataNodes, and run boomfs fsck." }
      - alertname: BoomfsStripesDependOnOneHost
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: { summary: "Coded blocks would not survive the loss of one host. Run boomfs fsck." }
      - alertname: BoomfsOutdatedNameNode
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "A NameNode runs on an older copy of its data directory. Run boomfs fsck." }
      - alertname: BoomfsDataLost
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "File data was lost. Run boomfs lost." }
      - alertname: BoomfsUnderReplicated
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: { summary: "Blocks stay under-replicated. Check that enough DataNodes are live and have space." }
      - alertname: BoomfsLowSpace
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: { summary: "Less than 10% of the capacity is free. Remove files or add DataNodes." }
      - alertname: BoomfsFrequentElections
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: { summary: "The leader changes often. Check the NameNodes' network, disks and load." }
      - alertname: BoomfsLogDiskFull
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: critical, instance: "a" }
            exp_annotations: { summary: "The log disk of a is full." }
      - alertname: BoomfsCheckpointFailing
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a" }
            exp_annotations: { summary: "a cannot write checkpoints. See its log." }
      - alertname: BoomfsInvariantViolated
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: critical, instance: "a" }
            exp_annotations: { summary: "A metadata invariant was violated on a. See its log." }
      - alertname: BoomfsCorruptReplicas
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a" }
            exp_annotations: { summary: "a found corrupt replicas. Check its disk." }
      - alertname: BoomfsSavedQueryFailing
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: warning, query: "q" }
            exp_annotations: { summary: "The saved query q fails. See the NameNode's log." }
  - name: blocks are missing although all DataNodes are live
    interval: 1m
    input_series:
      - { series: 'boomfs_cluster_datanode_up{instance="a",node="7"}', values: 1x10 }
      - { series: 'boomfs_cluster_missing_blocks{instance="a"}', values: 1x10 }
    alert_rule_test:
      - alertname: BoomfsMissingBlocks
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "Some blocks cannot be read. Restart any dead DataNodes, and run boomfs fsck." }
