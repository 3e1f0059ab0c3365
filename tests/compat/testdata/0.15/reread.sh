# Print the result of continue.sh. The output has no times or revisions.

. "$testdata/0.14/reread.sh"

for user in ada bob carol; do show group_gids $user; done
show public_buckets
