# Print everything, and change nothing.

. "$testdata/0.13/read.sh"
. "$testdata/0.14/lasting.sh"

show cat jobs/.dc/disks
fields jobs/modern/spec.yaml
tokens() { dcctl node tokens | awk 'NR > 1 { print $1, $3, $5 }'; }
show tokens
