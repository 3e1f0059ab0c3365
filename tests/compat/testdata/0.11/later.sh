# Ten days later the stored deadlines have taken effect, and what had none is still there.

eventually test ! -e kv/sessions/day
eventually test ! -e kv/users/visitor
eventually grep -qx reminder topics/orders/log
eventually test ! -s topics/recent/log
eventually test ! -e jobs/greet
test "$(cat kv/sessions/kept)" = 'for ever'
test "$(cat "kv/users/.dc/at/$(cat data/notes/kv-revision)/bob")" = 'removed later'
test "$(wc -l <topics/orders/log)" = 12
