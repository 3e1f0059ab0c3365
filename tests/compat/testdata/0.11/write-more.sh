# What the release writes after a restart. It is killed right after the last line.

as 1000 bash -c "printf 'name: broken\ncommand: [sh, -c, \"echo sorry; exit 3\"]\n' >jobs/new"
cat jobs/broken/wait
eventually grep -q sorry jobs/broken/log

rm data/home/doomed
mv data/home/random data/shared/random
seq 30000 | dd of=data/shared/late bs=1M iflag=fullblock conv=fsync status=none
echo 'entry 4' >>data/shared/journal

echo 10.0.0.2 >>lock/services/db
mv lock/services/db lock/services/database

take topics/clicks/groups/counter 10
echo '{"user":"ada","page":3}' >>topics/clicks/log
echo 'order 10' >>topics/orders/log

rm kv/users/bob
call kv/users/.dc/txn '{"do":[{"add":"count","by":5},{"put":"ada","value":"ada 5\n"}]}'
echo 'only in the log' >kv/users/last
