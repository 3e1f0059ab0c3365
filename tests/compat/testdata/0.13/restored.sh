# Print what a restore of the backup has. This runs on the real clock, so it leaves out all that expires.

. "$testdata/0.12/restored.sh"
. "$testdata/0.13/lasting.sh"
