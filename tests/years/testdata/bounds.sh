# What has a retention has kept to it. Thirty days are the present fortnight and the two before.

log_in
eventually gives "$((jumps - 2)) $((jumps - 1)) $jumps" ls kv/sessions
eventually prints '^rows 3$' cat kv/sessions/.dc/stat
eventually fails cat "kv/prices/.dc/at/$(<"$top/first-revision")/tea"
eventually at_most 3 cat topics/events/log
eventually at_most 3 grep 'fortnight [0-9]*$' log/all
eventually prints '^compacted [1-9]' cat lock/.dc/stat
eventually at_most 1 find jobs -maxdepth 1 -name 'batch-*'
eventually at_most 3 ls jobs/report/runs
eventually at_most 3 ls jobs/backup-schedule/runs
eventually at_most 3 ls "$top/backups/dc/backups"
eventually at_most 3 find data/live/.dc/snapshots -maxdepth 1 -name 'auto-*'
eventually gives '' ls data/bin/.dc/trash
