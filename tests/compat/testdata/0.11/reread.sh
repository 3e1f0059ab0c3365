# Print the result of continue.sh. The output has no times or revisions.

show list '%y %m %U:%G %s links=%n' data/home data/shared
show sums data
show ls kv
for table in users sessions hashed private new; do show summary call kv/$table/.dc/scan format=tsv; done
show cat kv/users/{count,row1499,row1500} "kv/users/.dc/at/$(cat data/notes/kv-revision)/bob"
show cut -d' ' -f1-2 kv/users/.dc/ranges
show grep -r '' lock/config lock/private lock/services
show cat topics/orders/log topics/clicks/p/*/log
show cat topics/*/groups/*/{offset,lag}
show cat jobs/{greet,next}/{wait,log} jobs/waiting/wait
