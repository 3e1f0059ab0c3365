# Print the result of continue.sh. The output has no times or revisions.

. "$testdata/0.12/reread.sh"

show cat kv/removed/row
show sums data/pages/.dc/snapshots/inline/*
show kafka -C -t events -e -Z -f '%o %k %s\n'
show etcd get '' --prefix
