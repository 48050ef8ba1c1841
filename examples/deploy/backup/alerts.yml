# An alert rule for Prometheus, on the time that backup.sh records. Add this file to rule_files.
groups:
  - name: trio_raft_backup
    rules:
      # One member's backup is enough. With absent, the alert also fires if no backup has ever succeeded.
      # For several clusters, copy the rule, and select each cluster's hosts by a label.
      - alert: TrioRaftBackupStale
        expr: absent(time() - trio_raft_backup_timestamp_seconds < 26 * 3600)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: No member reports a backup from the last 26 hours. Run journalctl -u trio-raft-backup.
