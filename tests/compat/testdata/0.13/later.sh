# Ten days later the stored deadlines have taken effect, and what had none is still there.

. "$testdata/0.12/later.sh"

eventually sh -c '! grep -q bob auth/sessions'
test "$(etcd get late --print-value-only)" = 5
