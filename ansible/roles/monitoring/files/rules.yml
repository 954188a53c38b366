---
# Alerts for a Basalt cluster. They expect the job "basalt", which asks for ?format=basalt and gives each target the label "member".
groups:
  - name: basalt
    rules:
      - alert: BasaltNotScraped
        expr: absent(up{job="basalt"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus knows no member of the cluster.

      - alert: BasaltMemberDown
        expr: up{job="basalt"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.member }} does not answer Prometheus."

      - alert: BasaltNoLeader
        expr: max(basalt_raft_is_leader{job="basalt"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No member that answers leads the cluster.

      - alert: BasaltNoMajority
        expr: count(up{job="basalt"} == 1) <= max(basalt_raft_voters{job="basalt"}) / 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Too few members answer for a majority of the votes.

      - alert: BasaltChangesFail
        expr: increase(basalt_raft_proposals_failed_total{job="basalt"}[5m]) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Changes that {{ $labels.member }} proposes are not committed.

      - alert: BasaltFrequentElections
        expr: max(changes(basalt_raft_term{job="basalt"}[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: There were {{ $value }} elections in 15 minutes.

      # Members are scraped at different moments, so a member is compared with what the others had a while ago.
      - alert: BasaltMemberBehind
        expr: basalt_raft_applied_index{job="basalt"} < scalar(max(basalt_raft_applied_index{job="basalt"} offset 2m))
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} lacks changes that other members had two minutes ago."

      - alert: BasaltAgentRestarts
        expr: resets(basalt_uptime_seconds{job="basalt"}[30m]) > 2
        labels: {severity: warning}
        annotations:
          summary: basaltd on {{ $labels.member }} has started {{ $value }} times in 30 minutes.

      - alert: BasaltStateDiskSlow
        expr: histogram_quantile(0.9, rate(basalt_raft_fsync_seconds_bucket{job="basalt"}[10m])) > 0.2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The disk of the state folder on {{ $labels.member }} is slow.

      - alert: BasaltStateNotSaved
        expr: increase(basalt_raft_snapshot_failures_total{job="basalt"}[30m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} could not write a snapshot of the cluster's state."

      - alert: BasaltApiErrors
        expr: >-
          sum by (member) (rate(basalt_api_request_duration_seconds_count{job="basalt", class="5xx"}[5m]))
          / sum by (member) (rate(basalt_api_request_duration_seconds_count{job="basalt"}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} answers {{ $value | humanizePercentage }} of the requests with an error of its own."

      - alert: BasaltStepsFail
        expr: increase(basalt_agent_step_failures_total{job="basalt"}[15m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} keeps failing to bring an instance or a volume to its desired state."

      - alert: BasaltInstanceNotPlaced
        expr: sum(increase(basalt_scheduler_refused_total{job="basalt"}[15m])) > 0
        labels: {severity: info}
        annotations:
          summary: No member was found for an instance.

      # The count includes acknowledged warnings, which may stay for good.
      - alert: BasaltNewWarning
        expr: max(basalt_warnings{job="basalt"}) > min(min_over_time(basalt_warnings{job="basalt"}[1h]))
        for: 5m
        labels: {severity: info}
        annotations:
          summary: The cluster has more warnings than it had in the last hour.

      - alert: BasaltPoolFault
        expr: basalt_storage_pool_healthy{job="basalt"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The storage pool {{ $labels.pool }} on {{ $labels.member }} has a fault.

      - alert: BasaltPoolLow
        expr: basalt_storage_pool_free_bytes{job="basalt"} / basalt_storage_pool_size_bytes{job="basalt"} < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The storage pool {{ $labels.pool }} on {{ $labels.member }} has {{ $value | humanizePercentage }} free.

      - alert: BasaltPoolFull
        expr: basalt_storage_pool_free_bytes{job="basalt"} / basalt_storage_pool_size_bytes{job="basalt"} < 0.02
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The storage pool {{ $labels.pool }} on {{ $labels.member }} has {{ $value | humanizePercentage }} free.

      - alert: BasaltPoolFillsUp
        expr: >-
          basalt_storage_pool_free_bytes{job="basalt"} / basalt_storage_pool_growth_bytes_per_second{job="basalt"} < 86400
          and basalt_storage_pool_free_bytes{job="basalt"} / basalt_storage_pool_size_bytes{job="basalt"} < 0.5
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The storage pool {{ $labels.pool }} on {{ $labels.member }} will be full in {{ $value | humanizeDuration }}.

      # A backup that has failed is tried again after an hour. The window is longer, so that the alert lasts until one succeeds.
      - alert: BasaltBackupFailed
        expr: increase(basalt_backup_failures_total{job="basalt"}[90m]) > 0
        labels: {severity: warning}
        annotations:
          summary: A backup on {{ $labels.member }} has failed.

      - alert: BasaltBackupOld
        expr: time() - basalt_backup_last_success_timestamp_seconds{job="basalt"} > 2 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: There has been no backup of {{ $labels.name }} ({{ $labels.project }}) to {{ $labels.target }} for {{ $value | humanizeDuration }}.

      - alert: BasaltTrialRestoreFailed
        expr: min by (target) (basalt_backup_verified{job="basalt"}) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The last trial restore from {{ $labels.target }} has failed.

      - alert: BasaltTrialRestoreOverdue
        expr: time() - max by (target) (basalt_backup_verified_timestamp_seconds{job="basalt"}) > 8 * 86400
        labels: {severity: warning}
        annotations:
          summary: The last trial restore from {{ $labels.target }} was {{ $value | humanizeDuration }} ago.

      - alert: BasaltBackupTargetUnsound
        expr: max by (target) (basalt_backup_target_verdict{job="basalt"}) >= 2
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The backups in {{ $labels.target }} cannot be relied on.

      - alert: BasaltInstanceUnprotected
        expr: basalt_instance_protection{job="basalt"} == 3
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.kind }} of {{ $labels.name }} ({{ $labels.project }}) does not protect it.

      - alert: BasaltStandbyCopyOld
        expr: basalt_standby_age_seconds{job="basalt"} > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The copy of {{ $labels.name }} ({{ $labels.project }}) on {{ $labels.member }} is {{ $value | humanizeDuration }} old.

      - alert: BasaltFailover
        expr: sum(increase(basalt_failover_takeovers_total{job="basalt"}[30m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Instances of a lost member were started from their standby copies.

      - alert: BasaltNetworkChangesRefused
        expr: sum(increase(basalt_network_refusals_total{job="basalt"}[10m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: OVN's northbound database keeps refusing changes.

      - alert: BasaltInstanceOutOfMemory
        expr: increase(basalt_instance_memory_oom_kills_total{job="basalt"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: A process in {{ $labels.name }} ({{ $labels.project }}) was killed for lack of memory.

      # File systems that can only be read are always full.
      - alert: BasaltInstanceDiskFull
        expr: >-
          basalt_instance_filesystem_avail_bytes{job="basalt", fstype!~"erofs|iso9660|squashfs|udf"}
          / basalt_instance_filesystem_size_bytes{job="basalt"} < 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.mountpoint }} in {{ $labels.name }} ({{ $labels.project }}) has {{ $value | humanizePercentage }} free."
