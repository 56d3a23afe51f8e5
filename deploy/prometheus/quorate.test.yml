# promtool test rules quorate.test.yml: each alert fires on its fault, and not without.
rule_files: [quorate.rules.yml]
evaluation_interval: 1m
tests:
  - name: QuorateNoLeader
    interval: 1m
    input_series:
      - {series: 'quorate_writable{job="quorate",instance="a"}', values: '0x20'}
      - {series: 'quorate_writable{job="quorate",instance="b"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateNoLeader",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateNoLeader, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_writable{job="quorate",instance="a"}', values: '0x20'}
      - {series: 'quorate_writable{job="quorate",instance="b"}', values: '1x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateNoLeader",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateNoLeader, no sidecar answers
    interval: 1m
    input_series:
      - {series: 'quorate_writable{job="quorate",instance="a"}', values: '1x3 stale'}
      - {series: 'up{job="quorate",instance="a"}', values: '1x3 0x20'}
      - {series: 'up{job="quorate",instance="b"}', values: '1x3 0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateNoLeader",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateShardNoLeader
    interval: 1m
    input_series:
      - {series: 'quorate_shard_writable{job="quorate",instance="a",shard="main"}', values: '1x20'}
      - {series: 'quorate_shard_writable{job="quorate",instance="a",shard="eu"}', values: '0x20'}
      - {series: 'quorate_shard_writable{job="quorate",instance="b",shard="eu"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateShardNoLeader",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateShardNoLeader, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_shard_writable{job="quorate",instance="a",shard="eu"}', values: '0x20'}
      - {series: 'quorate_shard_writable{job="quorate",instance="b",shard="eu"}', values: '1x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateShardNoLeader",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateDown
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="a"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateDown",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateDown, all is well
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="a"}', values: '1x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateDown",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateRegionUnreachable
    interval: 1m
    input_series:
      - {series: 'quorate_region_reachable{job="quorate",instance="a",peer_region="r3"}', values: '0x20'}
      - {series: 'quorate_region_reachable{job="quorate",instance="b",peer_region="r3"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateRegionUnreachable",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateRegionUnreachable, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_region_reachable{job="quorate",instance="a",peer_region="r3"}', values: '1x20'}
      - {series: 'quorate_region_reachable{job="quorate",instance="b",peer_region="r3"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateRegionUnreachable",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateDatabaseStopped
    interval: 1m
    input_series:
      - {series: 'quorate_state{job="quorate",instance="a",state="stopped"}', values: '1x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateDatabaseStopped",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateDatabaseStopped, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_state{job="quorate",instance="a",state="stopped"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateDatabaseStopped",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateStalled
    interval: 1m
    input_series:
      - {series: 'quorate_proof_age_seconds{job="quorate",instance="a",proof="flush"}', values: '0+60x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateStalled",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateStalled, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_proof_age_seconds{job="quorate",instance="a",proof="flush"}', values: '2x8 40 2x10'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateStalled",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateUnhealthy
    interval: 1m
    input_series:
      - {series: 'quorate_healthy{job="quorate",instance="a"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateUnhealthy",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateUnhealthy, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_healthy{job="quorate",instance="a"}', values: '1x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateUnhealthy",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateNoFollowerSeedable
    interval: 1m
    input_series:
      - {series: 'quorate_no_follower_seedable{job="quorate",instance="a"}', values: '1x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateNoFollowerSeedable",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateNoFollowerSeedable, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_no_follower_seedable{job="quorate",instance="a"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateNoFollowerSeedable",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateRegionsDiffer
    interval: 1m
    input_series:
      - {series: 'quorate_regions_differ{job="quorate",instance="a"}', values: '1x20'}
      - {series: 'quorate_regions_differ{job="quorate",instance="b"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateRegionsDiffer",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateRegionsDiffer, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_regions_differ{job="quorate",instance="a"}', values: '0x20'}
      - {series: 'quorate_regions_differ{job="quorate",instance="b"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateRegionsDiffer",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateReplayStopped
    interval: 1m
    input_series:
      - {series: 'quorate_replay_stops_total{job="quorate",instance="a"}', values: '0 0 0 1x17'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateReplayStopped",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateReplayStopped, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_replay_stops_total{job="quorate",instance="a"}', values: '3x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateReplayStopped",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateReplayBehind
    interval: 1m
    input_series:
      - {series: 'quorate_replay_lag_seconds{job="quorate",instance="a"}', values: '60x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateReplayBehind",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateReplayBehind, only while some region takes writes
    interval: 1m
    input_series:
      - {series: 'quorate_replay_lag_seconds{job="quorate",instance="a"}', values: '0+60x20'}
      - {series: 'quorate_writable{job="quorate",instance="a"}', values: '0x20'}
      - {series: 'quorate_writable{job="quorate",instance="b"}', values: '1x10 0x10'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateReplayBehind",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
      - expr: count(ALERTS{alertname="QuorateReplayBehind",alertstate="firing"}) or vector(0)
        eval_time: 20m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateReplayBehind, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_replay_lag_seconds{job="quorate",instance="a"}', values: '0 60 0 60 0 60x2 0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateReplayBehind",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateCommitsSlow
    interval: 1m
    input_series:
      - {series: 'quorate_commit_wait_seconds_bucket{job="quorate",instance="a",le="1"}', values: '0+950x20'}
      - {series: 'quorate_commit_wait_seconds_bucket{job="quorate",instance="a",le="2"}', values: '0+1000x20'}
      - {series: 'quorate_commit_wait_seconds_bucket{job="quorate",instance="a",le="+Inf"}', values: '0+1000x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateCommitsSlow",alertstate="firing"}) or vector(0)
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateCommitsSlow, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_commit_wait_seconds_bucket{job="quorate",instance="a",le="1"}', values: '0+995x20'}
      - {series: 'quorate_commit_wait_seconds_bucket{job="quorate",instance="a",le="2"}', values: '0+1000x20'}
      - {series: 'quorate_commit_wait_seconds_bucket{job="quorate",instance="a",le="+Inf"}', values: '0+1000x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateCommitsSlow",alertstate="firing"}) or vector(0)
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateSeeding
    interval: 1m
    input_series:
      - {series: 'quorate_state{job="quorate",instance="a",state="seeding"}', values: '1x80'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateSeeding",alertstate="firing"}) or vector(0)
        eval_time: 70m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateSeeding, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_state{job="quorate",instance="a",state="seeding"}', values: '1x30 0x50'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateSeeding",alertstate="firing"}) or vector(0)
        eval_time: 70m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateLogDiskFull
    interval: 1m
    input_series:
      - {series: 'quorate_log_full{job="quorate",instance="a"}', values: '0.5x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateLogDiskFull",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateLogDiskFull, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_log_full{job="quorate",instance="a"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateLogDiskFull",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateLogDamaged
    interval: 1m
    input_series:
      - {series: 'quorate_log_damaged{job="quorate",instance="a"}', values: '1x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateLogDamaged",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateLogDamaged, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_log_damaged{job="quorate",instance="a"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateLogDamaged",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateCommitsDoNotWait
    interval: 1m
    input_series:
      - {series: 'quorate_commits_not_waiting_seen_total{job="quorate",instance="a"}', values: '0 0 0 1x17'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateCommitsDoNotWait",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateCommitsDoNotWait, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_commits_not_waiting_seen_total{job="quorate",instance="a"}', values: '1x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateCommitsDoNotWait",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateLeadershipMoves
    interval: 1m
    input_series:
      - {series: 'quorate_openings_total{job="quorate",instance="a"}', values: '0+1x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateLeadershipMoves",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateLeadershipMoves, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_openings_total{job="quorate",instance="a"}', values: '0 1x19'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateLeadershipMoves",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateFeedBehind
    interval: 1m
    input_series:
      - {series: 'quorate_feed_lag_seconds{job="quorate",instance="a"}', values: '0+60x20'}
      - {series: 'quorate_feed_interrupted{job="quorate",instance="a"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateFeedBehind",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateFeedBehind, interrupted
    interval: 1m
    input_series:
      - {series: 'quorate_feed_lag_seconds{job="quorate",instance="a"}', values: '0x20'}
      - {series: 'quorate_feed_interrupted{job="quorate",instance="a"}', values: '1x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateFeedBehind",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateFeedBehind, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_feed_lag_seconds{job="quorate",instance="a"}', values: '2x20'}
      - {series: 'quorate_feed_interrupted{job="quorate",instance="a"}', values: '0x8 1 0x10'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateFeedBehind",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateFeedGap
    interval: 1m
    input_series:
      - {series: 'quorate_feed_gaps_total{job="quorate",instance="a"}', values: '0 0 0 1x17'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateFeedGap",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateFeedGap, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_feed_gaps_total{job="quorate",instance="a"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateFeedGap",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateSlotAtRisk
    interval: 1m
    input_series:
      - {series: 'quorate_replication_slots_at_risk{job="quorate",instance="a"}', values: '1x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateSlotAtRisk",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateSlotAtRisk, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_replication_slots_at_risk{job="quorate",instance="a"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateSlotAtRisk",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateSlotLost
    interval: 1m
    input_series:
      - {series: 'quorate_replication_slots_lost{job="quorate",instance="a"}', values: '1x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateSlotLost",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateSlotLost, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_replication_slots_lost{job="quorate",instance="a"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateSlotLost",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateBackupBehind
    interval: 1m
    input_series:
      - {series: 'quorate_backup_lag_seconds{job="quorate",instance="a"}', values: '600x45'}
      - {series: 'quorate_backup_problems{job="quorate",instance="a"}', values: '1x45'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateBackupBehind",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateBackupBehind, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_backup_lag_seconds{job="quorate",instance="a"}', values: '5x45'}
      - {series: 'quorate_backup_problems{job="quorate",instance="a"}', values: '1x45'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateBackupBehind",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateBackupNotRestorable
    interval: 1m
    input_series:
      - {series: 'quorate_backup_open_breaks{job="quorate",instance="a"}', values: '1x45'}
      - {series: 'quorate_backup_restorable_to_timestamp_seconds{job="quorate",instance="a"}', values: '1x45'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateBackupNotRestorable",alertstate="firing"}) or vector(0)
        eval_time: 40m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateBackupNotRestorable, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_backup_open_breaks{job="quorate",instance="a"}', values: '0x45'}
      - {series: 'quorate_backup_restorable_to_timestamp_seconds{job="quorate",instance="a"}', values: '1x45'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateBackupNotRestorable",alertstate="firing"}) or vector(0)
        eval_time: 40m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateBackupImageOld
    interval: 1m
    input_series:
      - {series: 'quorate_backup_last_image_timestamp_seconds{job="quorate",instance="a"}', values: '1x45'}
      - {series: 'quorate_backup_image_interval_seconds{job="quorate",instance="a"}', values: '60x45'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateBackupImageOld",alertstate="firing"}) or vector(0)
        eval_time: 40m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateBackupImageOld, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_backup_last_image_timestamp_seconds{job="quorate",instance="a"}', values: '1x45'}
      - {series: 'quorate_backup_image_interval_seconds{job="quorate",instance="a"}', values: '86400x45'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateBackupImageOld",alertstate="firing"}) or vector(0)
        eval_time: 40m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateBackupProblem
    interval: 1m
    input_series:
      - {series: 'quorate_backup_problems{job="quorate",instance="a"}', values: '1x45'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateBackupProblem",alertstate="firing"}) or vector(0)
        eval_time: 40m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateBackupProblem, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_backup_problems{job="quorate",instance="a"}', values: '0x45'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateBackupProblem",alertstate="firing"}) or vector(0)
        eval_time: 40m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateBackupUnverified # the clock begins at 0, so the past is negative
    interval: 1m
    input_series:
      - {series: 'quorate_backup_verified_timestamp_seconds{job="quorate",instance="a"}', values: '-3000000x20'}
      - {series: 'quorate_backup_restorable_from_timestamp_seconds{job="quorate",instance="a"}', values: '-100000x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateBackupUnverified",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateBackupUnverified, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_backup_verified_timestamp_seconds{job="quorate",instance="a"}', values: '-2000000x20'}
      - {series: 'quorate_backup_restorable_from_timestamp_seconds{job="quorate",instance="a"}', values: '-100000x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateBackupUnverified",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
  - name: QuorateCertificateExpires
    interval: 1m
    input_series:
      - {series: 'quorate_certificate_expires_timestamp_seconds{job="quorate",instance="a"}', values: '864000x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateCertificateExpires",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: QuorateCertificateExpires, all is well
    interval: 1m
    input_series:
      - {series: 'quorate_certificate_expires_timestamp_seconds{job="quorate",instance="a"}', values: '8640000x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateCertificateExpires",alertstate="firing"}) or vector(0)
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 0}]
