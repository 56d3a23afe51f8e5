# Alerts for every region's /metrics. The job is called quorate:
#
#   rule_files: [/usr/share/quorate/prometheus/quorate.rules.yml]
#   scrape_configs:
#     - job_name: quorate
#       static_configs: [{targets: ["10.1.0.5:7461", "10.2.0.5:7461", "10.3.0.5:7461"]}]   # listen.admin, or listen.probes
#
# Several clusters: a job for each, whose name begins with quorate. runbook is the section
# of docs/troubleshooting.md that begins with the command to type.
groups:
  - name: quorate
    rules:
      - alert: QuorateNoLeader
        expr: max by (job) (quorate_writable or 0 * up{job=~"quorate.*"}) == 0 # up: where no sidecar answers, nothing else is left
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No region takes writes"
          description: "COMMIT hangs in every region until most regions answer again. Reads go on."
          runbook: docs/troubleshooting.md#no-leader
      - alert: QuorateShardNoLeader
        expr: max by (job, shard) (quorate_shard_writable{shard!="main"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No region takes writes to shard {{ $labels.shard }}"
          description: "Its tables can be read, and the other shards are written."
          runbook: docs/troubleshooting.md#no-leader
      - alert: QuorateNoFollowerSeedable
        expr: quorate_no_follower_seedable == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Only the database at {{ $labels.instance }} works, and copies of it fail"
          description: "Commits go on, but no region can take over if this one is lost."
          runbook: docs/troubleshooting.md#no-follower-can-be-seeded
      - alert: QuorateRegionsDiffer
        expr: max by (job) (quorate_regions_differ) == 1
        labels: {severity: critical}
        annotations:
          summary: "The regions' databases differ"
          description: "Reads give other answers in some regions, and a change of leader may lose data. Nothing is repaired by itself."
          runbook: docs/troubleshooting.md#regions-differ
      - alert: QuorateDown
        expr: up{job=~"quorate.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The sidecar at {{ $labels.instance }} does not answer"
          description: "The others go on for as long as they are a majority."
          runbook: docs/troubleshooting.md#a-region-does-not-answer
      - alert: QuorateRegionUnreachable
        expr: max by (job, peer_region) (quorate_region_reachable) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "No region reaches the sidecar of {{ $labels.peer_region }}"
          description: "The others go on for as long as they are a majority."
          runbook: docs/troubleshooting.md#a-region-does-not-answer
      - alert: QuorateDatabaseStopped
        expr: quorate_state{state="stopped"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The database at {{ $labels.instance }} is stopped"
          description: "PostgreSQL does not answer there, or is not fit, or refuses an entry of the log."
          runbook: docs/troubleshooting.md#a-region-is-not-well
      - alert: QuorateStalled
        expr: quorate_proof_age_seconds > 15
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The region at {{ $labels.instance }} has not proved its {{ $labels.proof }} for {{ $value | humanizeDuration }}"
          description: "Its PostgreSQL or a disk hangs, or a large transaction or a lock holds up commits. If it still leads, clients wait."
          runbook: docs/troubleshooting.md#a-region-is-stalled
      - alert: QuorateUnhealthy
        expr: quorate_healthy == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The region at {{ $labels.instance }} is not well"
          description: "HEALTH in paxosctl status says what is wrong."
          runbook: docs/troubleshooting.md#a-region-is-not-well
      - alert: QuorateReplayStopped
        expr: increase(quorate_replay_stops_total[15m]) > 0
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "The database at {{ $labels.instance }} refused an entry of the log"
          description: "It is replaced by a copy of another region by itself."
          runbook: docs/troubleshooting.md#replay-stopped
      - alert: QuorateReplayBehind
        expr: quorate_replay_lag_seconds > 10 unless on (job) max by (job) (quorate_writable) == 0 # without any leader every lag grows, and QuorateNoLeader fires
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The database at {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"
          description: "Its replay is slow, or it hears no leader. Commits become slower while most databases are behind."
          runbook: docs/troubleshooting.md#replay-is-behind
      - alert: QuorateCommitsSlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(quorate_commit_wait_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One COMMIT in a hundred waits {{ $value | humanizeDuration }} or longer"
          description: "paxosctl trace --slowest names the causes."
          runbook: docs/troubleshooting.md#a-commit-is-slow
      - alert: QuorateSeeding
        expr: quorate_state{state=~"seeding|repairing"} == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The database at {{ $labels.instance }} has been {{ $labels.state }} for an hour"
          description: "It answers no reads, or old ones, and cannot lead."
          runbook: docs/troubleshooting.md#repairing-or-seeding
      - alert: QuorateLogDiskFull
        expr: quorate_log_full > 0
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "The disk of the log at {{ $labels.instance }} is full, or has no room for the next file"
          description: "The region neither votes nor leads when it is full."
          runbook: docs/troubleshooting.md#the-disk-is-full
      - alert: QuorateLogDamaged
        expr: quorate_log_damaged > 0
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "The log at {{ $labels.instance }} is damaged"
          description: "The region takes part in nothing. Change nothing where most regions are damaged."
          runbook: docs/troubleshooting.md#the-log-is-damaged
      - alert: QuorateCommitsDoNotWait
        expr: increase(quorate_commits_not_waiting_seen_total[10m]) > 0
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Commits at {{ $labels.instance }} returned before most regions had them"
          description: "They can be lost with that region."
          runbook: docs/troubleshooting.md#commits-do-not-wait
      - alert: QuorateLeadershipMoves
        expr: sum by (job) (increase(quorate_openings_total[15m])) > 4
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Leadership has moved {{ $value | humanize }} times in 15 minutes"
          description: "Each time clients lose their connections."
          runbook: docs/troubleshooting.md#leadership-keeps-moving
      - alert: QuorateFeedBehind
        expr: quorate_feed_lag_seconds > 60 or quorate_feed_interrupted == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The change feed at {{ $labels.instance }} is interrupted or behind"
          description: "Consumers do not get recent changes, and lose them when the log reaches log.max_bytes."
          runbook: docs/troubleshooting.md#the-change-feed-is-behind
      - alert: QuorateFeedGap
        expr: increase(quorate_feed_gaps_total[15m]) > 0
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "The change feed has a gap"
          description: "Consumers have missed changes and must read their tables again."
          runbook: docs/troubleshooting.md#the-change-feed-has-a-gap
      - alert: QuorateSlotAtRisk
        expr: quorate_replication_slots_at_risk > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A replication slot keeps more than half of the log's budget at {{ $labels.instance }}"
          description: "Its consumer is away or too slow, and must copy its tables again once the log reaches that size."
          runbook: docs/troubleshooting.md#a-replication-slot-is-at-risk-or-lost
      - alert: QuorateSlotLost
        expr: quorate_replication_slots_lost > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A replication slot is lost"
          description: "Its consumer gets no changes until the slot is dropped and the tables are copied again."
          runbook: docs/troubleshooting.md#a-replication-slot-is-at-risk-or-lost
      - alert: QuorateBackupBehind
        expr: min by (job) (quorate_backup_lag_seconds) > 300 and min by (job) (quorate_backup_problems) > 0 # no problem: backup.log_every is that long
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The backups are {{ $value | humanizeDuration }} behind"
          description: "Newer commits are only in the regions. When their logs reach log.max_bytes, the archive gets a gap."
          runbook: docs/troubleshooting.md#the-backups-are-behind
      - alert: QuorateBackupNotRestorable
        expr: min by (job) (quorate_backup_open_breaks) > 0 or max by (job) (quorate_backup_restorable_to_timestamp_seconds) == 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "The latest commits cannot be restored"
          description: "The store has no image, or none after a gap or hole."
          runbook: docs/troubleshooting.md#the-backups-need-an-image
      - alert: QuorateBackupImageOld
        expr: time() - (max by (job) (quorate_backup_last_image_timestamp_seconds) > 0) > 2 * max by (job) (quorate_backup_image_interval_seconds)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The newest image in the backups is {{ $value | humanizeDuration }} old"
          description: "A restore replays all log since then, and nothing expires."
          runbook: docs/troubleshooting.md#the-backups-need-an-image
      - alert: QuorateBackupProblem
        expr: min by (job) (quorate_backup_problems) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The backups have a problem"
          description: "paxosctl backup status names it."
          runbook: docs/troubleshooting.md#the-backup-store-has-a-problem
      - alert: QuorateBackupUnverified
        expr: time() - max by (job) (quorate_backup_verified_timestamp_seconds) > 30 * 86400 and time() - (max by (job) (quorate_backup_restorable_from_timestamp_seconds) != 0) > 86400
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "No restore of the backups was verified in 30 days"
          description: "Only a restore shows that the key and the store still work."
          runbook: docs/troubleshooting.md#no-restore-was-verified
      - alert: QuorateCertificateExpires
        expr: quorate_certificate_expires_timestamp_seconds - time() < 14 * 86400
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "The certificate at {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "From then on the other regions refuse the region."
          runbook: docs/troubleshooting.md#a-certificate-expires
