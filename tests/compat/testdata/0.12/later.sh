# Ten days later the stored deadlines have taken effect, and what had none is still there.

. "$testdata/0.11/later.sh"

eventually sh -c '! grep -q ada auth/sessions'
grep -q 'recorded and sealed' log/all
test -s data/project/.dc/snapshots/tuesday/cloned/large
