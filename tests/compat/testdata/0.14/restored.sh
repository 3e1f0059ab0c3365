# Print what a restore of the backup has. This runs on the real clock, so it leaves out all that expires.

. "$testdata/0.13/restored.sh"
. "$testdata/0.14/lasting.sh"

show on_disk data/disks/db 'cat journal; stat -c %a own; sha256sum own/rows'
