# For promtool test rules. The clock starts at 0, and each value is the time of a member's last backup.
rule_files: [../../examples/deploy/backup/alerts.yml]
evaluation_interval: 5m
tests:
  - name: no backup has ever succeeded
    interval: 5m
    alert_rule_test:
      - {eval_time: 10m, alertname: TrioRaftBackupStale}
      - eval_time: 15m
        alertname: TrioRaftBackupStale
        exp_alerts: &firing
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: No member reports a backup from the last 26 hours. Run journalctl -u trio-raft-backup.

  - name: a night is missed, and a backup succeeds after 30 hours
    interval: 5m
    input_series:
      - {series: 'trio_raft_backup_timestamp_seconds{instance="n1"}', values: 0+0x359 108000+0x12}
    alert_rule_test:
      - {eval_time: 26h10m, alertname: TrioRaftBackupStale}
      - {eval_time: 26h15m, alertname: TrioRaftBackupStale, exp_alerts: *firing}
      - {eval_time: 30h, alertname: TrioRaftBackupStale}

  - name: one member's backup is enough, until its metric disappears
    interval: 5m
    input_series:
      - {series: 'trio_raft_backup_timestamp_seconds{instance="n1"}', values: 0+0x400}
      - {series: 'trio_raft_backup_timestamp_seconds{instance="n2"}', values: 0+0x287 86400+0x72}
    alert_rule_test:
      - {eval_time: 30h, alertname: TrioRaftBackupStale}
      - {eval_time: 31h, alertname: TrioRaftBackupStale, exp_alerts: *firing}
