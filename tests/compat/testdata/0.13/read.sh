# Print everything, and change nothing.

. "$testdata/0.12/read.sh"
. "$testdata/0.13/lasting.sh"

disks() { dcctl disk ls --json | jq -r '.disks[].state'; }
show disks
show etcd get a/b --rev "$(cat data/notes/etcd-revision)"
fields jobs/shop/spec.yaml jobs/{pulled,stateful,slow,greedy}/{,tasks/0/}status
volumes() { dcctl volume ls | awk '$3 == "stateful" { $1 = $1; print }'; }
show volumes
show cat jobs/project-once/spec
show slurm sacct -nXP -j "$(cat data/notes/array),$(cat data/notes/held)" -o JobID,JobName,State
