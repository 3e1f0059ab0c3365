# Print what a restore of the backup has. This runs on the real clock, so it leaves out all that expires.

. "$testdata/0.12/lasting.sh"

show list '%y %m %U:%G %s links=%n mtime=%T@ %l' data/home data/shared
show sums data/home data/shared
show getfattr -d -e hex data/home data/home/small
show getfacl -n data/shared data/shared/journal
for table in hashed private; do show summary call kv/$table/.dc/scan format=tsv; done
show summary call kv/users/.dc/scan 'to=visitor format=tsv'
show cat kv/sessions/kept
show grep -r '' lock/config lock/private lock/services
show grep order topics/orders/log
show cat topics/clicks/p/*/log topics/clicks/groups/counter/offset
show secret password
