# Finish a restore that has left the blocks in the backup, and then replace parts of the cluster by the backup's.

. "$testdata/0.13/parts.sh"

rm -r data/disks/db
dcctl backup restore "$scratch/backup" /dc/data/disks/db
