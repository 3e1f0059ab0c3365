# Change what was stored in each tree, and add to it. The output has no times or revisions.

. "$testdata/0.14/continue.sh"

show cat jobs/snapshot-kept/{wait,tasks/0/stdout}
cat jobs/ssh-ada-workspace/wait >&2 # its processes are gone, so it ends

echo carol >>auth/groups/barred
show group_gids carol

if test "$(uname -m)" = x86_64; then # as the program of the image is
	echo '{name: built, image: built, volumes: {/v: /dc/data/volumes/image}}' >jobs/new
	test "$(cat jobs/built/{wait,tasks/0/stdout})" = $'succeeded\nowned'
fi
