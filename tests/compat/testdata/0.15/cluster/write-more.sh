# What they write after a restart. They are killed right after the last line.

. "$testdata/0.14/cluster/write-more.sh"
