# Print the result of continue.sh. The output has no times or revisions.

# Mounting has written times into the image of the disk.
sums() { find "$@" -type f ! -path data/disks/db/disk.img -print0 | sort -z | xargs -0 sha256sum; }

. "$testdata/0.13/reread.sh"

show sums data/disks/.dc/snapshots/first/*
show on_disk data/disks/db 'cat journal; stat -c %a own; sha256sum own/rows'
