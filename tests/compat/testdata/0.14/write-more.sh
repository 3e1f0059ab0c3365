# What the release writes after a restart. It is killed right after the last line.

on_disk data/disks/db 'echo second >>journal'

. "$testdata/0.13/write-more.sh"
