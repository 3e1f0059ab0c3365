# Finish a restore that has left the blocks in the backup.

. "$testdata/0.14/cluster/parts.sh"
