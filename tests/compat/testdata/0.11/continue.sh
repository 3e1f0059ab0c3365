# Change what was stored in each tree, and add to it. The output has no times or revisions.

echo 'entry 5' >>data/shared/journal
printf 'again' | dd of=data/home/compressed bs=5 seek=300000 conv=notrunc,fsync status=none
seq 50000 | dd of=data/shared/new bs=1M iflag=fullblock conv=fsync status=none
rm data/home/hard

before=$(attr user.dc.version kv/users/last)
echo 'unpacked' >kv/users/row1500
rm kv/users/row0500
call kv/users/.dc/txn '{"do":[{"add":"count","by":2}]}' >/dev/null
test "$(attr user.dc.version kv/users/count)" -gt "$before"
echo 'merge row1000' >kv/users/.dc/ctl
mkdir kv/new
echo value >kv/new/row

echo v3 >lock/config
test "$(flock lock/leader getfattr --only-values -n user.dc.fence lock/leader)" -gt "$(cat data/notes/fence)"

show call topics/orders/.dc/produce '{"value":"order 09","key":"ada","id":"once"}'
echo 'order 11' >>topics/orders/log
echo '{"user":"bob","page":3}' >>topics/clicks/log
show take topics/orders/groups/billing 6
show cat topics/orders/groups/billing/lag
cat data/notes/delivery >topics/orders/groups/billing/ack
show take topics/clicks/groups/counter 2

printf '#!/bin/sh\n#dc name=next after=greet\necho next\n' >jobs/new
echo 'label rack=r2' >nodes/n1/ctl
show cat jobs/next/wait jobs/waiting/wait
eventually grep -q next jobs/next/log
