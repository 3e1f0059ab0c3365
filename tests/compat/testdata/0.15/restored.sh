# Print what a restore of the backup has. This runs on the real clock, so it leaves out all that expires.

# The release's own restore takes the gids of their groups from all users. That is a fault, and so is not recorded.
fields() {
	for file; do
		echo "== fields of $file"
		grep -v '^group-gids' "$file"
	done
}

. "$testdata/0.14/restored.sh"
. "$testdata/0.15/lasting.sh"
