# Finish a restore that has left the blocks in the backup, and then replace parts of the cluster by the backup's.

. "$testdata/0.12/parts.sh"

echo drop >topics/events/.dc/ctl
dcctl backup restore "$scratch/backup" /dc/topics/events
