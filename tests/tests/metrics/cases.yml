---
# Series of a cluster of three for rules.py. A value is a constant, START+STEP for each minute, or several terms in promtool's
# notation. It is that of all members, or a list has one for each; null means that a member lacks the series.
well:
  up: 1
  basalt_uptime_seconds: 1000+60
  basalt_warnings: 3
  basalt_raft_is_leader: [1, 0, 0]
  basalt_raft_voters: 3
  # One election.
  basalt_raft_term: 4+0x20 5+0x24
  # Members are scraped at different moments.
  basalt_raft_applied_index: [150+100, 100+100, 120+100]
  basalt_raft_proposals_failed_total: 2
  basalt_raft_snapshot_failures_total: 1
  basalt_raft_commit_seconds_bucket{le="0.0128"}: 0+100
  basalt_raft_commit_seconds_bucket{le="+Inf"}: 0+100
  basalt_raft_fsync_seconds_bucket{le="0.0128"}: 0+99
  basalt_raft_fsync_seconds_bucket{le="0.8192"}: 0+100
  basalt_raft_fsync_seconds_bucket{le="+Inf"}: 0+100
  basalt_api_request_duration_seconds_count{class="2xx", method="GET"}: 0+100
  basalt_api_request_duration_seconds_count{class="5xx", method="GET"}: 0+1
  basalt_api_request_duration_seconds_bucket{class="2xx", method="GET", le="0.1"}: 0+100
  basalt_api_request_duration_seconds_bucket{class="2xx", method="GET", le="+Inf"}: 0+100
  basalt_agent_steps_total: 0+5
  basalt_agent_step_failures_total: 1
  basalt_scheduler_placed_total: 0+1
  basalt_scheduler_refused_total: 1
  basalt_storage_pool_healthy{pool="default"}: 1
  basalt_storage_pool_size_bytes{pool="default"}: 100000000
  # The first pool fills fast, but is almost empty. The second fills slowly, and the third not at all.
  basalt_storage_pool_free_bytes{pool="default"}: [80000000, 20000000, 20000000]
  basalt_storage_pool_growth_bytes_per_second{pool="default"}: [1000, 10, 0]
  basalt_backup_runs_total: 0+1
  basalt_backup_failures_total: 1
  basalt_backup_verified{target="nas"}: 1
  # Time begins at 0.
  basalt_backup_verified_timestamp_seconds{target="nas"}: -604800
  basalt_backup_last_success_timestamp_seconds{name="web", project="default", target="nas"}: [-86400, null, null]
  basalt_standby_age_seconds{name="web", project="default"}: [null, 50, null]
  basalt_backup_target_verdict{target="nas"}: 0
  basalt_instance_protection{kind="failover", name="web", project="default"}: [0, null, null]
  basalt_failover_takeovers_total: 1
  basalt_migration_downtime_seconds_count: 1
  basalt_network_transactions_total: 0+1
  basalt_network_refusals_total: 1
  basalt_network_repairs_total{fault="missing"}: 1
  basalt_instance_processes{name="web", project="default", type="container"}: [4, null, null]
  basalt_instance_cpu_seconds_total{cpu="0", mode="user", name="web", project="default", type="container"}: [0+30, null, null]
  basalt_instance_memory_used_bytes{name="web", project="default", type="container"}: [10, null, null]
  basalt_instance_memory_available_bytes{name="web", project="default", type="container"}: [90, null, null]
  basalt_instance_memory_limit_bytes{name="web", project="default", type="container"}: [100, null, null]
  basalt_instance_memory_oom_kills_total{name="web", project="default", type="container"}: [1, null, null]
  basalt_instance_network_receive_bytes_total{device="eth0", name="web", project="default", type="container"}: [0+9, null, null]
  basalt_instance_network_transmit_bytes_total{device="eth0", name="web", project="default", type="container"}: [0+9, null, null]
  basalt_instance_disk_read_bytes_total{device="sda", name="web", project="default", type="container"}: [0+9, null, null]
  basalt_instance_disk_written_bytes_total{device="sda", name="web", project="default", type="container"}: [0+9, null, null]
  basalt_instance_filesystem_size_bytes{device="sda", fstype="ext4", mountpoint="/", name="vm", project="default", type="virtual-machine"}: 100
  basalt_instance_filesystem_avail_bytes{device="sda", fstype="ext4", mountpoint="/", name="vm", project="default", type="virtual-machine"}: 10
  basalt_instance_filesystem_size_bytes{device="sr0", fstype="iso9660", mountpoint="/cd", name="vm", project="default", type="virtual-machine"}: 100
  basalt_instance_filesystem_avail_bytes{device="sr0", fstype="iso9660", mountpoint="/cd", name="vm", project="default", type="virtual-machine"}: 0

# For each alert, the series that differ from those above, and the alerts that fire with it. No others may fire.
ill:
  BasaltNotScraped:
    series: {up: null}
  BasaltMemberDown:
    series: {up: [1, 1, 0]}
  BasaltNoLeader:
    series: {basalt_raft_is_leader: 0}
  BasaltNoMajority:
    series: {up: [1, 0, 0]}
    also: [BasaltMemberDown]
  BasaltChangesFail:
    series: {basalt_raft_proposals_failed_total: [0, 0+1, 0]}
  BasaltFrequentElections:
    series: {basalt_raft_term: 4+1}
  BasaltMemberBehind:
    series: {basalt_raft_applied_index: [150+100, 100+100, 120]}
  BasaltAgentRestarts:
    series: {basalt_uptime_seconds: [1000+60, 1000+60, 1000+60x29 5+60x4 5+60x4 5+60x5]}
  BasaltStateDiskSlow:
    series:
      basalt_raft_fsync_seconds_bucket{le="0.0128"}: [0+99, 0+50, 0+99]
  BasaltStateNotSaved:
    series: {basalt_raft_snapshot_failures_total: [0, 0, 0+0x39 1+0x5]}
  BasaltApiErrors:
    series:
      basalt_api_request_duration_seconds_count{class="5xx", method="GET"}: [0+20, 0, 0]
  BasaltStepsFail:
    series: {basalt_agent_step_failures_total: [0, 0+1, 0]}
  BasaltInstanceNotPlaced:
    series: {basalt_scheduler_refused_total: [0+0x39 1+0x5, 0, 0]}
  BasaltNewWarning:
    series: {basalt_warnings: 3+0x29 4+0x15}
  BasaltPoolFault:
    series:
      basalt_storage_pool_healthy{pool="default"}: [1, 0, 1]
  BasaltPoolLow:
    series:
      basalt_storage_pool_free_bytes{pool="default"}: [80000000, 20000000, 9000000]
  BasaltPoolFull:
    series:
      basalt_storage_pool_free_bytes{pool="default"}: [80000000, 20000000, 0]
    also: [BasaltPoolLow]
  BasaltPoolFillsUp:
    series:
      basalt_storage_pool_growth_bytes_per_second{pool="default"}: [0, 1000, 0]
  BasaltBackupFailed:
    series: {basalt_backup_failures_total: [0, 0+0x9 1+0x35, 0]}
  BasaltBackupOld:
    series:
      basalt_backup_last_success_timestamp_seconds{name="web", project="default", target="nas"}: [-259200, null, null]
  BasaltTrialRestoreFailed:
    series:
      basalt_backup_verified{target="nas"}: 0
  BasaltTrialRestoreOverdue:
    series:
      basalt_backup_verified_timestamp_seconds{target="nas"}: -777600
  BasaltBackupTargetUnsound:
    series:
      basalt_backup_target_verdict{target="nas"}: 2
  BasaltInstanceUnprotected:
    series:
      basalt_instance_protection{kind="failover", name="web", project="default"}: [3, null, null]
  BasaltStandbyCopyOld:
    series:
      basalt_standby_age_seconds{name="web", project="default"}: [null, 3000+60, null]
  BasaltFailover:
    series: {basalt_failover_takeovers_total: [0+0x29 2+0x15, 0, 0]}
  BasaltNetworkChangesRefused:
    series: {basalt_network_refusals_total: [0+1, 0, 0]}
  BasaltInstanceOutOfMemory:
    series:
      basalt_instance_memory_oom_kills_total{name="web", project="default", type="container"}: [0+0x39 1+0x5, null, null]
  BasaltInstanceDiskFull:
    series:
      basalt_instance_filesystem_avail_bytes{device="sda", fstype="ext4", mountpoint="/", name="vm", project="default", type="virtual-machine"}: 1
