# Print what is new in 0.13, does not expire, and is in a backup.

show cat auth/authorities metrics/{rules/recorded,notify}
show dcctl s3 ca
show dcctl kafka keys
show dcctl kafka ca
show dcctl etcd ca

show list '%y %m %U:%G %s mtime=%T@' data/{pages,reserved,volumes}
show sums data/{pages,reserved,volumes} data/pages/.dc/snapshots/inline/*
show attr user.k data/pages/filled
show grep '^bytes ' data/reserved/.dc/stat
show dcctl kv search texts text wide

show kafka -C -t events -e -Z -f '%o %T %k %s %h\n'
show kafka -Q -t "events:0:$(kafka -C -t events -o 2 -c 1 -f %T)"
show cat topics/events/groups/readers/offset
etcd_keys() { etcd get '' --prefix -w json | grep -o '"kvs":.*'; }
show etcd_keys
show ls lock/etcd

images() { dcctl image ls --json | jq -c '[.image, .digest]'; }
show images
show cat jobs/{shop,holder}/spec
