# What five nodes of the release write before their clean stop.

. "$testdata/0.14/cluster/write.sh"
