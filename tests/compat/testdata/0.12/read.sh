# Print everything, and change nothing.

. "$testdata/0.11/read.sh"
. "$testdata/0.12/lasting.sh"

show cat auth/sessions
show sh -c 'ls data/scheduled/.dc/snapshots | sed -n 1p'
show ls kv/.dc/trash topics/.dc/trash
# The trash of /dc/data goes by the machine's real clock.
if test "$(date +%s)" -lt "$(cat data/notes/trash-expires)"; then
	test "$(cat data/bin/.dc/trash/{file,old/file})" = $'thrown away\nthrown away'
fi
show cat jobs/words/wait
fields log/.dc/ctl
show grep ' recorded and ' log/all
show cat log/job/{greet,broken}
for moment in before after; do show sample $moment-the-restart; done
