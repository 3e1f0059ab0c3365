# Change what was stored in each tree, and add to it. The output has no times or revisions.

. "$testdata/0.13/continue.sh"

echo start >jobs/backup-schedule/ctl
show on_disk data/disks/db 'cat journal; echo third >>journal'
eventually sh -c 'grep -qs "scheduled has vanished" jobs/backup-schedule/runs/*/tasks/0/stderr'
