# With all five nodes, check every piece and replica, and change what was stored.

eventually sh -c 'dcctl status | grep -q "survives: 2"'
dcctl data check --read >&2
printf 'over a piece' | dd of=data/wide/file bs=12 seek=50000 conv=notrunc,fsync status=none
echo third | tee -a kv/table/row lock/value topics/topic/log >/dev/null
show sums data/{wide,narrow,plain} data/wide/.dc/snapshots/coded/*
show cat kv/table/row lock/value topics/topic/log
dcctl group check >&2
