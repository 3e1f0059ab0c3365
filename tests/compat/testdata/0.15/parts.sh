# Finish a restore that has left the blocks in the backup, and then replace parts of the cluster by the backup's.

. "$testdata/0.14/parts.sh"

rm -r data/team
dcctl backup restore "$scratch/backup" /dc/data/team
