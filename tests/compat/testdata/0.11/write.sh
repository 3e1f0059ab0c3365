# What the release writes before its clean stop.

mkdir -p data/home/empty data/shared data/notes
echo 'stored in the inode' >data/home/small
seq -f 'line %05.0f of a text that compresses well, line after line after line' 40000 >data/home/compressed
head -c 100000 /dev/urandom >data/home/random
printf 'overwritten' | dd of=data/home/compressed bs=11 seek=1000 conv=notrunc status=none
printf 'after a hole' | dd of=data/home/sparse bs=1M seek=3 status=none
echo 'odd name' >'data/home/naïve name'
echo 'removed later' >data/home/doomed
ln data/home/small data/home/hard
ln -s ../home/small data/shared/soft
mkfifo data/shared/fifo
for i in 1 2 3; do echo "entry $i" >>data/shared/journal; done
setfattr -n user.colour -v blue data/home/small
setfattr -n user.binary -v 0x00ff10 data/home
chown -R 1000:1001 data/home
chmod 750 data/home
chmod 4755 data/home/random
chmod 3775 data/shared
setfacl -m u:2000:rw data/shared/journal
setfacl -d -m g:2001:rx data/shared
touch -d '2001-02-03 04:05:06.789 UTC' data/home/small

mkdir kv/users kv/sessions kv/hashed
printf 'history 30d\nversions 3\n' >kv/users/.dc/ctl
for n in 1 2 3 4; do echo "ada $n" >kv/users/ada; done
echo 'removed later' >kv/users/bob
mkdir kv/users/carol kv/users/empty
echo Paris >kv/users/carol/city
printf '\0\377\n\t' >kv/users/zoe
chown 1000:1001 kv/users/zoe
chmod 600 kv/users/zoe
seq -f $'row%04.0f\tpacked' 2000 >kv/users/.dc/load
echo 'split m' >kv/users/.dc/ctl
echo 'split row1000' >kv/users/.dc/ctl
attr user.dc.version kv/users/bob >data/notes/kv-revision
echo 'ttl 1d' >kv/sessions/.dc/ctl
echo 'by the table' >kv/sessions/day
echo 'for ever' >kv/sessions/kept
setfattr -x user.dc.ttl kv/sessions/kept
echo 'by the row' >kv/users/visitor
setfattr -n user.dc.ttl -v 48h kv/users/visitor
echo 'hash 4' >kv/hashed/.dc/ctl
seq -f $'%02.0f\thashed' 20 >kv/hashed/.dc/load
as 1000 sh -c 'umask 077; mkdir kv/private; echo secret >kv/private/row'

echo 'lock-delay 2s' >lock/.dc/ctl
mkdir lock/services lock/members
echo ephemeral >lock/members/.dc/ctl
echo v1 >lock/config
attr user.dc.version lock/config >data/notes/lock-revision
echo v2 >lock/config
echo 10.0.0.1 >lock/services/db
as 1000 sh -c 'umask 077; echo secret >lock/private'
flock lock/leader getfattr --only-values -n user.dc.fence lock/leader >data/notes/fence

mkdir topics/orders topics/clicks topics/dead topics/recent
printf 'partitions 3\nkey json:.user\n' >topics/clicks/.dc/ctl
for page in 1 2; do printf '{"user":"%s","page":'$page'}\n' ada bob carol dora eve >>topics/clicks/log; done
mkdir topics/clicks/groups/counter
seq -f 'order %02.0f' 8 >>topics/orders/log
call topics/orders/.dc/produce '{"value":"order 09","key":"ada","headers":{"shop":"7"},"id":"once"}'
call topics/orders/.dc/produce '{"value":"reminder","delay":"3d"}'
mkdir topics/orders/groups/billing
printf 'visibility 12h\nmax-deliveries 5\ndead-letter dead\n' >topics/orders/groups/billing/ctl
take topics/orders/groups/billing 3
# Order 04 stays delivered and unacknowledged, and order 05 is acknowledged ahead of it.
read -r id _ <topics/orders/groups/billing/take
echo "$id" >data/notes/delivery
take topics/orders/groups/billing 1
echo 'retention 7d' >topics/recent/.dc/ctl
echo 'kept for a week' >>topics/recent/log
as 1000 sh -c 'umask 077; mkdir topics/private; echo secret >>topics/private/log'

echo 'label rack=r1' >nodes/n1/ctl
echo 'quota 2000 cpu=4' >jobs/.dc/ctl
printf '#!/bin/sh\n#dc name=greet array=0-1 parallel=1\necho "out $DC_INDEX"; echo "err $DC_INDEX" >&2\n' >jobs/new
printf 'name: waiting\ncommand: [date]\nconstraints: [rack == r2]\n' >jobs/new
cat jobs/greet/wait
