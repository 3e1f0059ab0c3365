# Print everything, and change nothing.

. "$testdata/0.14/read.sh"
. "$testdata/0.15/lasting.sh"

for user in ada bob; do show group_gids $user; done
show cat data/notes/own-name jobs/snapshot-read/{wait,tasks/0/stdout}
fields jobs/{snapshot-kept,ssh-ada-workspace}/spec.yaml
show refused dd of=data/disks/.dc/ctl status=none <<<'drop-snapshot first'
