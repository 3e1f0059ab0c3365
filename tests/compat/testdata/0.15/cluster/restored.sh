# Print what is also in a backup.

. "$testdata/0.14/cluster/restored.sh"
