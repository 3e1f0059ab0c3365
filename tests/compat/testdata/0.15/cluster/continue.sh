# With all five nodes, check every piece and replica, and change what was stored.

. "$testdata/0.14/cluster/continue.sh"
