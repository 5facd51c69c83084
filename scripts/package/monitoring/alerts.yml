# Alert rules for Prometheus. Scrape each cluster as one job, whose name begins with raftq.
groups:
  - name: raftq
    rules:
      - alert: RaftqNoLeader
        expr: raftq_leader_id == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader."
          description: Start or reconnect a majority of the nodes.

      # These two cover every finding that has no alert of its own.
      - alert: RaftqProblem
        expr: >
          max by (job, kind, member)
          (raftq_finding{severity="problem", kind!~"no_leader|unreachable|diverged|damaged|disk_full|memory_low"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has the problem {{ $labels.kind }}."
          description: raftq cluster status shows the cause and the remedy.

      - alert: RaftqWarning
        expr: max by (job, kind, member) (raftq_finding{severity="warning", kind!="clock_wrong"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has the warning {{ $labels.kind }}."
          description: raftq cluster status shows the cause and the remedy.

      - alert: RaftqClockWrong
        expr: abs(raftq_clock_offset_seconds) >= 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from those of the other nodes."
          description: Synchronize it, for example with NTP.

      - alert: RaftqNotScraped
        expr: up{job=~"raftq.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gives no metrics."
          description: See whether it runs, and whether the token of Prometheus is still valid.

      - alert: RaftqClusterDown
        expr: max by (job) (up{job=~"raftq.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} gives metrics."
          description: No other alert can fire meanwhile. See systemctl status raftq.

      - alert: RaftqMemberDown
        expr: max by (job, member) (raftq_member_alive) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader does not hear node {{ $labels.member }}."
          description: Start it, replace it, or remove it from the cluster.

      - alert: RaftqMemberBehind
        expr: max by (job, member) (raftq_member_lag_entries and raftq_member_alive == 1) > 10000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.member }} does not catch up."
          description: Look at its disk and its network.

      - alert: RaftqNoFailureTolerated
        expr: min by (job) (raftq_failures_tolerated and raftq_role == 2 and raftq_voters > 1) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "One more lost node stops {{ $labels.job }}."
          description: Restart nothing. Bring back the missing voters, or add one.

      - alert: RaftqNotReady
        expr: raftq_ready == 0 and raftq_leader_id > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a leader and still cannot serve."
          description: raftq cluster ready shows whether it is healing or catching up.

      - alert: RaftqFrequentElections
        expr: max by (job) (raftq_term) - max by (job) (raftq_term offset 1h) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} had more than 3 elections within an hour."
          description: Unless nodes were restarted, look for a slow disk, a full CPU or lost packets.

      - alert: RaftqSlowDisk
        expr: histogram_quantile(0.99, rate(raftq_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1% of the syncs of {{ $labels.instance }} take over 100 ms."
          description: Submits wait for them. Give the node a faster disk, or one of its own.

      - alert: RaftqDigestsDiffer
        expr: max by (job) (max_over_time(raftq_digests_differ[15m])) == 1
        labels: {severity: critical}
        annotations:
          summary: "Nodes of {{ $labels.job }} have made different states of the same log."
          description: This is a bug or bad hardware. Keep the data directories, and report it.

      - alert: RaftqDataDamaged
        expr: raftq_storage_damaged == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot repair its damaged data."
          description: Its log names the file or the job, and says what to do.

      - alert: RaftqDataRepaired
        expr: increase(raftq_repaired_files_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged data."
          description: No job was lost, but the disk may be failing. Check it.

      - alert: RaftqNearLimit
        expr: max by (job) (raftq_machine_bytes / raftq_machine_limit_bytes) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The jobs of {{ $labels.job }} take over 80% of --resident-max."
          description: At 100% submits are refused. Add workers, or cancel jobs.

      # Submits are rejected when less than an eighth of the limit is free, or 128 MiB if that is less.
      - alert: RaftqMemoryLow
        expr: >
          raftq_memory_free_bytes < raftq_memory_limit_bytes / 10
          or raftq_memory_free_bytes < clamp_max(raftq_memory_limit_bytes / 4, 256 * 1024 ^ 2)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running out of memory."
          description: Raise its memory limit or drain the queue before submits are rejected.

      # Submits are rejected without room for a snapshot and a reserve of up to four times its size,
      # 1 GiB at most. The threshold is twice that, plus 256 MiB.
      - alert: RaftqDiskLow
        expr: >
          raftq_disk_free_bytes
          < 2 * (raftq_machine_bytes + clamp_max(4 * raftq_machine_bytes, 1024 ^ 3)) + 256 * 1024 ^ 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running out of disk space."
          description: Free or add space before submits are rejected. Delete nothing in its data directory.

      - alert: RaftqMemoryShort
        expr: raftq_memory_is_short == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Submits are refused because {{ $labels.instance }} is short of memory."
          description: Give it more, or let the queue drain.

      - alert: RaftqDiskShort
        expr: raftq_disk_is_short == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full."
          description: Make room, but delete nothing in its data directory. Submits need a majority with room.

      - alert: RaftqCertificateExpires
        expr: >
          (raftq_certificate_expires_seconds > 0) - time()
          < raftq_certificate_lifetime_seconds / 5
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires soon or has expired."
          description: Renew it. See raftq cert renew --help.

      - alert: RaftqCertificateRejected
        expr: increase(raftq_certificate_faults_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejected new certificate files and still uses the old ones."
          description: Its log has the reason. Fix the files before the node restarts, or it will not start.

      - alert: RaftqBackupOld
        expr: time() - (raftq_backup_last_success_seconds > 0) > 3 * (raftq_backup_period_seconds > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.instance }} is more than three periods old."
          description: Its log says what fails.

      - alert: RaftqBackupMissing
        expr: raftq_backup_last_success_seconds == 0 and raftq_backup_period_seconds > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a backup timetable and no backup."
          description: Its log says what fails.

      - alert: RaftqQueueWaits
        expr: max by (job, queue) (raftq_queue_wait_seconds) > 900
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Jobs of the queue {{ $labels.queue }} wait for over 15 minutes."
          description: raftq why ID says what for.

      # At least three jobs of a task, and over 5% of them, have failed within 15 minutes or an hour.
      # The third branch applies the rule to a whole queue, for failures spread over many tasks.
      - alert: RaftqJobsFail
        expr: >
          (sum by (job, queue, task) (increase(raftq_jobs_finished_total{status="failed"}[15m])) >= 3)
          / sum by (job, queue, task) (increase(raftq_jobs_finished_total{status!="cancelled"}[15m]))
          > 0.05
          or
          (sum by (job, queue, task) (increase(raftq_jobs_finished_total{status="failed"}[1h])) >= 3)
          / sum by (job, queue, task) (increase(raftq_jobs_finished_total{status!="cancelled"}[1h]))
          > 0.05
          or on (job, queue)
          (sum by (job, queue) (increase(raftq_jobs_finished_total{status="failed"}[1h])) >= 3)
          / sum by (job, queue) (increase(raftq_jobs_finished_total{status!="cancelled"}[1h]))
          > 0.05
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of the
            {{ with $labels.task }}{{ . }} {{ end }}jobs in the queue {{ $labels.queue }} fail.
          description: See raftq dead list.

      - alert: RaftqCronFails
        expr: max by (job, cron) (raftq_cron_consecutive_failures) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last job of the cron {{ $labels.cron }} has failed."
          description: See raftq list --cron NAME --newest.

      - alert: RaftqCronStalled
        expr: max by (job, cron) (raftq_cron_stalled) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cron {{ $labels.cron }} has stalled: its jobs no longer finish or start."
          description: See raftq cron show NAME, and raftq why for its unfinished job.

      - alert: RaftqCronLosesSlots
        expr: max by (job, cron) (raftq_cron_consecutive_lost_slots) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The last slot of the cron {{ $labels.cron }} produced no job."
          description: See raftq cron show NAME. To run it now, use raftq cron trigger NAME.

      - alert: RaftqCronOnFailureFails
        expr: max by (job, cron) (raftq_cron_on_failure_errors) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The on-failure command of the cron {{ $labels.cron }} has failed or cannot start."
          description: See raftq cron show NAME. Correct the command, retry its job, or free a slot.

      - alert: RaftqFailedJobsDropped
        expr: sum by (job) (increase(raftq_dead_dropped_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has forgotten failed jobs, by age or for room."
          description: Retry or purge those that are left. See raftq dead list.

      - alert: RaftqUpgradeUnfinished
        expr: max by (job) (raftq_level_max) > max by (job) (raftq_level)
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has run below the level of its newest program for a day."
          description: raftq cluster level says what it waits for.
