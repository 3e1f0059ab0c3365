# What the release writes before its clean stop: all that 0.11 stores, and what is new in 0.12.

. "$testdata/0.11/write.sh"

mkdir auth/users/{ada,bob,carol}
printf 'uid 61001\ngid 61002\ngids 61003 61004\nmax-priority 70\n' >auth/users/ada/ctl
echo disable >auth/users/carol/ctl
ssh-keygen -q -t ed25519 -N '' -C ada -f "$scratch/key"
cat "$scratch/key.pub" >auth/users/ada/keys
install -o 61001 -m 600 "$scratch/key" data/notes/key
printf 'ada\nbob\n' >auth/groups/staff
echo ada >>auth/groups/admin
printf 'deny user:bob read,write /dc/kv/staff\ndeny job:crawler write /dc/data\n' >auth/policy
as 61001 dcctl login ada --key data/notes/key --for 2d --only /dc/data:ro --only /dc/kv
printf hunter2 >auth/secrets/password
dcctl s3 key ada >data/notes/s3-key

mkdir -p data/{project/src,limited,bin/old,fast,scratch,scheduled}
echo first >data/project/src/notes
seq 20000 >data/project/src/large
echo snapshot monday >data/project/.dc/ctl
echo second >>data/project/src/notes
rm data/project/src/large
echo clone .dc/snapshots/monday/src cloned >data/project/.dc/ctl
echo snapshot tuesday >data/project/.dc/ctl
echo snapshot-every 7d keep 100 >data/scheduled/.dc/ctl
printf 'quota bytes 1M\nquota files 5\n' >data/limited/.dc/ctl
seq 10000 >data/limited/file
echo trash 3650d >data/bin/.dc/ctl
date -d '3650 days' +%s >data/notes/trash-expires
echo 'thrown away' | tee data/bin/{file,old/file}
rm -r data/bin/{file,old}
echo writeback on >data/fast/.dc/ctl
for i in 1 2 3; do mkdir data/fast/$i && echo "file $i" >data/fast/$i/file; done
sync data/fast/3/file
echo replicas 1 >data/scratch/.dc/ctl
seq 5000 >data/scratch/file

mkdir kv/{staff,notes,dropped}
echo '{"city":"London","age":36,"email":"ada@example.org","bio":"Programs the analytical engine"}' >kv/staff/ada
echo '{"city":"New York","age":85,"email":"grace@example.org","bio":"Writes compilers"}' >kv/staff/grace
dcctl kv index staff city json:.city
dcctl kv index staff age json:.age
dcctl kv index staff email json:.email unique
dcctl kv index staff bio text:.bio stem
echo 'quota bytes 64K' >kv/notes/.dc/ctl
echo text >kv/notes/emptied
: >kv/notes/emptied
chown 1000:1001 kv/notes
chmod 750 kv/notes
call kv/users/.dc/txn '{"do":[{"put":"between","value":"ranges"},{"put":"row1000x","value":"ranges"}]}'
echo 'trash 7d' >kv/dropped/.dc/ctl
echo 'in the trash' >kv/dropped/row
echo drop >kv/dropped/.dc/ctl

mkdir topics/{inbox,dropped}
printf 'quota bytes 1K\nunterminated hold\n' >topics/inbox/.dc/ctl
echo hello >>topics/inbox/log
echo 'trash 7d' >topics/dropped/.dc/ctl
echo 'in the trash' >>topics/dropped/log
echo drop >topics/dropped/.dc/ctl

printf 'name: web\ntype: service\nports: {http: 0}\nsecrets: [password]\ncommand: [sleep, infinity]\n' >jobs/new
cat svc/_wait/web
printf 'name: nightly\ntype: cron\nschedule: "0 3 29 2 *"\ncommand: [date]\n' >jobs/new
mkdir data/books
echo 'to be or not to be' >data/books/hamlet
cat >jobs/new <<'END'
name: words
type: mapreduce
input: [/dc/data/books]
map: tr -cs a-z '\n'
reduce: uniq -c
output: /dc/data/counts
END
cat jobs/words/wait

echo 'retention 30d' >log/.dc/ctl
echo 'recorded and sealed' >>log/all
echo seal >log/.dc/ctl
await_sample before-the-restart
