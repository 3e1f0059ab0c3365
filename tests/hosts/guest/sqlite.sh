# SQLite in WAL mode maps a file with MAP_SHARED, which Linux before 6.6 allows only through its page cache.
# Two processes write at once.
script='cd /v; sqlite3 db "pragma journal_mode=wal; create table t(n)"
for writer in 1 2; do seq -f "insert into t values(%g);" 20 | sqlite3 -cmd ".timeout 100000" db & done; wait
sqlite3 db "select sum(n) from t; pragma integrity_check"'
for kind in 'disk:disk: 32M' 'exclusive:exclusive: true' shared:; do
	name=${kind%%:*}
	same "$name $(run "$name" "volumes: {/v: {source: $WORK/$name, ${kind#*:}}}" "$script")" "$name "$'wal\n420\nok'
done
same "$(sqlite3 $WORK/exclusive/db 'select sum(n) from t')" 420

# Two tasks take turns at the mapped file.
start first 'type: service' "sqlite3 $WORK/shared/db 'insert into t values(1)' '.shell echo up; sleep 9999'"
eventually says ' up$' stdout first
says '^423$' run second '' "sqlite3 $WORK/shared/db 'insert into t values(2); select sum(n) from t'"
echo kill >/dc/jobs/first/ctl
eventually says '^423$' sqlite3 $WORK/shared/db 'select sum(n) from t'

# Such a descriptor still sees what others append, although lseek holds the inode's lock while old pages are dropped.
echo before >$WORK/grows
cat >$WORK/follow.pl <<'END'
$| = 1;
open F, "+<", shift and sysread F, $_, 99 or die $!;
print "up\n";
select undef, undef, undef, 0.05 while (sysseek F, 0, 2 or die $!) == 7;
sysseek F, 0, 0 and sysread F, $_, 99 or die $!;
print;
END
start follower '' "perl $WORK/follow.pl $WORK/grows"
eventually says ' up$' stdout follower
echo after >>$WORK/grows
same "$(timeout 120 cat /dc/jobs/follower/{wait,tasks/0/stdout} | xargs)" 'succeeded up before after'
