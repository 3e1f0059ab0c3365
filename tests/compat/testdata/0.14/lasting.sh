# Print what is new in 0.14, does not expire, and is in a backup.

show sums data/disks data/disks/.dc/snapshots/first/*
show grep '^code' data/disks/.dc/ctl
show dcctl group replicas

show list '%y %m %U:%G' data/.dc-ssh
show dcctl ssh hostkey
show ssh-keygen -y -f data/.dc-ssh/host_key

schedule() { dcctl backup schedule --json | jq -c '[.on, .destination, .every_seconds, .keep, .encrypted]'; }
show schedule

show kafka -C -t lines -e -f '%o %s\n'
show cat topics/lines/log jobs/modern/spec
