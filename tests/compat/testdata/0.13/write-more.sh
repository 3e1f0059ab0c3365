# What the release writes after a restart. It is killed right after the last line.

echo c:3 | kafka -P -t events -K: -X enable.idempotence=true
etcd put late 5
eventually grep -q '^running 1' jobs/holder/status

. "$testdata/0.12/write-more.sh"

printf 'not yet in block' | dd of=data/pages/file bs=16 seek=1000 conv=notrunc,fsync status=none
