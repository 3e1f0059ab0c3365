# Uses every feature, and gives every setting another value than its default. It also runs on the last release.
# Whatever is called "plain" keeps the defaults, for the test that no setting is forgotten.

## Nodes and groups

echo 'label shelf=s1 tier=gold' >nodes/old1/ctl
mkdir ../drive
mount -t tmpfs -o size=1g same ../drive
dcctl disk add "$(realpath ../drive)"
dcctl group replicas 3
dcctl data planner off
dcctl data spread --groups $((members > 1 ? 2 : 1)) --dirs all
dcctl group move lock --leader "old$(dcctl group show lock --json | jq -r '.groups[0].leader')"
dcctl node token --uses 7 --ttl 48h --role worker --label pool=spare >/dev/null
printf 'retention 52w\nretention-bytes 300M\nrate 2M\n' >log/.dc/ctl
printf 'slow 3s\noff\n' >trace/.dc/ctl
eventually prints "^\\{\\} $((members + 1)) " dcctl metrics 'count(dc_node_cpus)'
date -u -d '1 second' +%FT%TZ >"$outside/sampled"

## Users

for user in operator authority "${!uids[@]}"; do
	mkdir "$outside/$user"
	ssh-keygen -q -t ed25519 -N '' -C "$user" -f "$outside/$user/key"
	[ "$user" != authority ] || continue
	mkdir "auth/users/$user"
	cat "$outside/$user/key.pub" >"auth/users/$user/keys"
	[ "$user" != operator ] || continue
	echo "uid ${uids[$user]}" >"auth/users/$user/ctl"
	chown -R "${uids[$user]}" "$outside/$user"
	install -m 600 "$outside/$user/key" "$outside/$user/root-copy"
done
mkdir auth/users/{plain,disabled,removed}
printf 'gid 62001\ngids 62002 62003\nmax-priority 70\n' >auth/users/ada/ctl
echo disable >auth/users/disabled/ctl
rmdir auth/users/removed
cat "$outside/authority/key.pub" >auth/authorities
echo operator >auth/groups/admin
printf 'ada\nbob\n' >auth/groups/team
printf 'bob\ncleo\n' >auth/groups/interns
printf 'gid interns 63001\ngid admin 63002\n' >auth/ctl
team=$(sed -n 's/^group-gids //p' auth/users/ada/status)
printf 'client secret' >auth/secrets/oidc
printf hunter2 >auth/secrets/password
echo 'oidc http://127.0.0.1:1 web secret-name=oidc device-client=tv device-secret-name=oidc claim=oid' >auth/ctl
echo 'oidc a-subject' >auth/users/bob/ctl
cat >auth/policy <<'END'
deny  group:all     read,write /dc/kv/payroll
allow group:team    read       /dc/kv/payroll
allow group:admin   read,write /dc/kv/payroll
deny  group:interns write      /dc/topics/orders
deny  user:cleo     read       /dc/data/project/src
deny  job:crawler   write      /dc/data
allow user:ada      admin      /dc/log
allow user:ada      read       /dc/auth/secrets/password
END
echo mode enforce >auth/ctl
log_in_all

## Files

mkdir data/{plain,files,team,project,scheduled,limited,bin,fast,single,raw,coded,disks,volumes,books}
echo 'stored in the inode' >data/files/small
seq -f 'line %05.0f of a text that compresses well' 20000 >data/files/text
head -c 300000 /dev/urandom >data/files/random
printf overwritten | dd of=data/files/text bs=11 seek=1000 conv=notrunc status=none
printf 'after a hole' | dd of=data/files/sparse bs=1M seek=3 status=none
echo 'odd name' >data/files/naïve
echo "create made data=$(echo hello | base64) mtime=5000000000 user.k=dg==" >data/files/.dc/create
ln data/files/small data/team/hard
ln -s ../team/plan data/files/soft
mkfifo data/files/fifo
mknod data/files/device c 1 3
setfattr -n user.binary -v 0x00ff10 data/files/small
setfattr -n trusted.note -v root data/files
chown 61002:62002 data/files/random
chmod 4750 data/files/random
touch -d '2001-02-03 04:05:06.789 UTC' data/files/small

chgrp "$team" data/team
chmod 2770 data/team
setfacl -d -m "g:$team:rwx" data/team
as ada sh -c 'echo plan >data/team/plan'
echo 'not for interns' >data/files/barred
setfacl -m g:63001:-,u:61001:rw data/files/barred

mkdir data/project/src
echo first >data/project/src/notes
seq 20000 >data/project/src/large
echo snapshot monday >data/project/.dc/ctl
echo second >>data/project/src/notes
rm data/project/src/large
printf 'clone .dc/snapshots/monday/src cloned\nsnapshot tuesday\n' >data/project/.dc/ctl
echo snapshot-every 520w keep 9 >data/scheduled/.dc/ctl
chown 61001 data/limited
echo quota bytes 1M >data/limited/.dc/ctl
as ada sh -c 'echo quota files 50 >data/limited/.dc/ctl; seq 10000 >data/limited/file'
fallocate --keep-size -l 600K data/limited/file
echo trash 30d >data/bin/.dc/ctl
mkdir data/bin/{old,final}
echo trash off >data/bin/final/.dc/ctl
echo 'thrown away' | tee data/bin/{file,old/file} >/dev/null
rm -r data/bin/{file,old}
echo writeback on >data/fast/.dc/ctl
echo quick >data/fast/file
sync data/fast/file
echo replicas 1 >data/single/.dc/ctl
echo compress off >data/raw/.dc/ctl
seq 5000 | tee data/{single,raw}/file >/dev/null
if ((members >= 4)); then echo 'code 2+2 after 0s'; else echo 'code off'; fi >data/coded/.dc/ctl
head -c 1M /dev/urandom | dd of=data/coded/file bs=1M iflag=fullblock conv=fsync status=none
if ((members > 1)); then dcctl data move "$(dcctl data split 0 2)" data/1; fi

## Tables

mkdir kv/{plain,people,payroll,hashed,dropped}
printf 'history 30d\nversions 3\nranges manual\nrange-bytes 128M\nrange-load 5000\nquota bytes 1M\ntrash 7d\n' \
	>kv/people/.dc/ctl
for age in 34 35 36; do echo '{"city":"London","age":'$age',"bio":"Programs engines"}' >kv/people/ada; done
mkdir kv/people/more
echo '{"city":"Paris","age":85,"bio":"Writes compilers"}' >kv/people/more/grace
setfattr -n user.dc.ttl -v 48h kv/people/more/grace
chown "61002:$team" kv/people/ada
chmod 640 kv/people/ada
echo 'split m' >kv/people/.dc/ctl
dcctl kv index people city json:.city
dcctl kv index people age json:.age unique
dcctl kv index people bio text:.bio stem
echo 'ttl 30d' >kv/payroll/.dc/ctl
printf '\0\377\n\t' >kv/payroll/bob
chmod 666 kv/payroll/bob
echo 'hash 2' >kv/hashed/.dc/ctl
seq -f $'%02.0f\thashed' 4 >kv/hashed/.dc/load
dcctl kv spread hashed
as cleo sh -c 'umask 077; mkdir kv/private; echo secret >kv/private/row'
echo 'trash 7d' >kv/dropped/.dc/ctl
echo 'in the trash' >kv/dropped/row
echo drop >kv/dropped/.dc/ctl

## Topics

mkdir topics/{plain,orders,clicks,dead,framed,dropped} topics/plain/groups/plain
chmod 777 topics/orders
printf 'partitions 2\nkey json:.user\ncompact key 30d\n' >topics/clicks/.dc/ctl
printf '{"user":"%s"}\n' ada bob cleo dora >>topics/clicks/log
printf 'retention 90d\nretention-bytes 1G\nunterminated hold\ndedupe 3h\nsegment-bytes 2M\nquota bytes 1M\ntrash 7d\n' \
	>topics/orders/.dc/ctl
seq -f 'order %.0f' 6 >>topics/orders/log
dcctl topic publish --key ada --header shop=7 --id once orders 'order 7'
dcctl topic publish --delay 72h orders reminder
mkdir topics/orders/groups/billing
printf 'visibility 12h\nmax-deliveries 5\ndead-letter dead\n' >topics/orders/groups/billing/ctl
# The third message is delivered and not acknowledged.
for acknowledge in true true false; do
	read -r id _ <topics/orders/groups/billing/take
	if $acknowledge; then echo "$id" >topics/orders/groups/billing/ack; fi
done
echo 'prefetch 20' >topics/orders/groups/billing/ctl
printf 'framing json\ntemporary 24h\n' >topics/framed/.dc/ctl
echo '{"value":"urgent","priority":7}' >>topics/framed/log
mkdir topics/large
if echo 'max-message-bytes 4M' 2>/dev/null >topics/large/.dc/ctl; then # since 0.16
	echo 'timestamps append' >topics/large/.dc/ctl
	head -c 1700K /dev/urandom | base64 -w 0 | dcctl topic publish large
fi
as cleo sh -c 'umask 077; mkdir topics/private; echo secret >>topics/private/log'
echo 'trash 7d' >topics/dropped/.dc/ctl
echo 'in the trash' >>topics/dropped/log
echo drop >topics/dropped/.dc/ctl

## Lock files

printf 'lock-delay 2s\nhistory-age 72h\nhistory-revisions 54321\nhistory-bytes 32M\n' >lock/.dc/ctl
mkdir lock/{plain,members}
echo ephemeral on >lock/members/.dc/ctl
touch lock/leader
echo v1 >lock/config
echo v2 >lock/config
chgrp "$team" lock/config
chmod 660 lock/config
as cleo sh -c 'umask 077; echo secret >lock/private'

## Endpoints

dcctl s3 start --port 9001 --domain s3.example --name objects.example --md5-up-to 1M
dcctl s3 key ada >"$outside/s3-key"
dcctl s3 ca >"$outside/s3-ca.pem"
s3 PUT photos
s3 PUT photos/public/cat --data-binary 'a cat' -H 'x-amz-meta-colour: black'
s3 PUT 'photos?policy=' --data-binary '{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Principal": "*",
	"Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/public/*"}]}'
cors='<CORSConfiguration><CORSRule><AllowedOrigin>https://shop.example</AllowedOrigin>
	<AllowedMethod>GET</AllowedMethod></CORSRule></CORSConfiguration>'
s3 PUT 'photos?cors=' --data-binary "$cors" -H "Content-MD5: $(printf %s "$cors" | openssl md5 -binary | base64)"
dcctl s3 public --forbid

dcctl kafka start --port 9094 --name kafka.example --anonymous plain
dcctl kafka key ada >"$outside/kafka-key"
dcctl kafka ca >"$outside/kafka-ca.pem"
printf 'a:1\nb:2\n' | kafka -P -t events -K: -H shop=7 -X enable.idempotence=true
kafka -G readers -X auto.offset.reset=earliest -e events

dcctl etcd start --port 2380 --name etcd.example --anonymous plain
dcctl etcd cert ada --out "$outside/etcd" >"$outside/etcd-variables"
etcd put app/greeting hello
etcd put app/leased held --lease "$(etcd lease grant 3000000 | cut -d' ' -f2)"

dcctl ssh start --port 2223 --allow-root --constraint 'os == linux' --cpu 0.04 --memory 300M --priority 40 \
	--forward local,services --linger 3d --outlast-certificates
echo "cluster $(dcctl ssh hostkey)" >"$outside/known_hosts"

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=web.example \
	-addext subjectAltName=DNS:web.example -keyout "$outside/web.key" -out "$outside/web.pem" 2>/dev/null
cat "$outside"/web.{key,pem} >auth/secrets/web-tls
dcctl ingress start --port 8080 --tls-port 8443 --acme https://127.0.0.1:1/directory --acme-email ops@example.com

## Jobs

printf 'quota bob cpu=4 memory=4G tasks=50\nhome on\nkeep 30d\nworkers-only on\n' >jobs/.dc/ctl
echo 'http://127.0.0.1:1#only' >data/.images/mirror
echo 'to be or not to be' >data/books/hamlet
on_member='constraints: [role != worker]'
on_lost_node="$on_member, prefer: [node == old$members]" # so that a recovery always affects the job

submit <<<'{name: plain, command: ["true"]}'
submit ada <<'END'
#!/bin/sh
#dc name=greet array=0-1 parallel=1 priority=60 retries=2 time=1h secrets=password
echo "out $DC_INDEX"; echo "err $DC_INDEX" >&2; echo kept >file
END
submit bob <<<'{name: broken, command: "echo sorry; exit 3"}'
submit <<<'{name: words, type: mapreduce, input: [/dc/data/books], map: "tr -cs a-z \"\\n\"", reduce: uniq -c,
  output: /dc/data/counts}'
submit <<<"{name: format, $on_member, command: 'echo on the disk >/disk/file',
  volumes: {/disk: {source: /dc/data/disks/db, disk: 16M}}}"
submit <<<"{name: cached, $on_lost_node, command: 'echo cached >/cache/file', volumes: {/cache: {local: cache}}}"
submit <<<'{name: nightly, type: cron, schedule: "CRON_TZ=Europe/Berlin 0 3 29 2 *", command: [echo, ran]}'
submit <<<'{name: waiting, command: [date], constraints: [rack == nowhere]}'
submit <<<'{name: long, count: 2, command: "test $DC_INDEX = 0 || exec sleep infinity"}'
submit <<<'{name: follower, command: [date], after: [long]}'
submit <<<'{name: halted, type: service, command: [sleep, infinity]}'
for version in 1 2; do
	dcctl job run --wait - >/dev/null <<END
name: web
type: service
$on_member
after: [plain]
env: {VERSION: "$version"}
ports: {http: 0}
health: {tcp: http, interval: 1s}
update: {healthy: 1s}
grace: 1s
secrets: [password]
ingress: {host: web.example, secret: web-tls, timeout: 2m}
command: 'cat /run/secrets/password >index.html; exec busybox httpd -f -p \$PORT_HTTP'
END
done
dcctl job scale web 2
if test -e nodes/.dc/ctl; then # since 0.16
	dcctl address add 10.77.0.100/24
	eventually test -s svc/web
	dcctl address add 10.77.0.101/24 --service web
fi
if dcctl job plan - <<<'{command: [date], scratch: [/s]}' &>/dev/null; then # since 0.16
	submit ada <<'END'
name: prepared
restart: {delay: 100ms}
scratch: [/s]
before: [{name: one, command: 'echo one | tee /s/order'}, {name: two, command: 'echo two >>/s/order'}]
sidecars: [{name: flaky, command: 'mkdir /s/failed 2>/dev/null && exit 1; touch /s/again; exec sleep infinity'}]
command: 'until test -e /s/again; do sleep 0.1; done; xargs </s/order'
END
	finish prepared
	prints '^one two$' cat jobs/prepared/tasks/0/stdout
	prints '^program flaky sidecar stopped 0 1 ' cat jobs/prepared/tasks/0/status
	# It is ready only if its sidecar finds what before has left, also in the new cluster.
	dcctl job run --wait - >/dev/null <<'END'
name: paired
type: service
update: {healthy: 1s}
grace: 1s
network: private
expose: all
port-map: {80: 8080}
scratch: [/s]
before: [{name: setup, command: [touch, /s/page]}]
sidecars: [{name: proxy, command: [sleep, infinity], health: {command: [test, -e, /s/page], interval: 1s}}]
command: [sleep, infinity]
END
fi
submit ada <<<'{name: store, type: service, command: [sleep, infinity], network: private, ports: {db: 5432},
  accept: [ada/ssh], cpu-limit: 2, memory-limit: 200M, disconnected: keep}'
# Its task moves while the members stop for a recovery, so it may start when the lock group has no majority.
submit <<<"{name: holder, type: service, $on_lost_node,
  command: 'until command exec 3>/dc/lock/members/holder && flock -F /dc/lock/leader sleep infinity; do sleep 1; done',
  volumes: {/v: {source: /dc/data/volumes/held, exclusive: true}}}"
submit <<<'{name: everywhere, type: system, command: [sleep, infinity]}'
submit <<<"{name: paused, type: service, $on_lost_node, command: [sleep, infinity]}"
dcctl job run --wait - >/dev/null <<<'{name: canary, type: service, count: 2, command: [sleep, 100d]}'
submit <<<'{name: canary, type: service, count: 2, command: [sleep, 200d], update: {canary: 1, healthy: 1s}}'
submit <<<'{name: given, type: service, command: [sleep, infinity]}'
echo hunter3 >"$outside/compose-secret"
cat >"$outside/compose.yaml" <<END
services:
  db: {image: '$image', command: sleep 9999, init: true, volumes: ['store:/v'], secrets: [pw]}
  app: {image: '$image', command: sleep 9999, init: true, depends_on: [db]}
volumes: {store: {}}
secrets: {pw: {file: ./compose-secret}}
END
compose up --wait
slurm sbatch -H -J held -D "$PWD/data" -o /dev/null --export=NONE --wrap true

for job in plain greet words format cached; do finish $job; done
grep -qx failed jobs/broken/wait
echo snapshot first >data/disks/.dc/ctl
dcctl job start nightly
dcctl job stop halted
eventually prints '^running 1' cat jobs/paused/status
dcctl job pause paused
dcctl job chown given cleo
dcctl debug when holder 'log ^never'

## The log, metrics and backups

echo 'a line of root' >>log/all
as ada sh -c 'echo a line of ada >>log/all'
echo 'groups: [{name: g, rules: [{alert: Never, expr: vector(1) > 2}, {record: one, expr: vector(1)}]}]' \
	>metrics/rules/cluster
as ada sh -c 'echo "groups: [{name: g, rules: [{record: \"ada:two\", expr: vector(2)}]}]" >metrics/rules/own'
printf 'webhook %s/hook\nalertmanager %s\n' "$receiver" "$receiver" >metrics/notify
dcctl backup schedule "$outside/scheduled" --new --every 720h --keep 3 --rate 500M --writers 1 \
	--encrypt-to "$outside/recipient"

## What the users will try to read and write

cp "$testdata/rights.sh" data/rights.sh
chmod 644 data/rights.sh
find data/{files,team,project,project/.dc/snapshots,limited,bin/.dc/trash,s3,disks,.images/0,.dc-s3,.dc-ssh} \
	kv topics lock auth/{groups,users/{ada,bob},policy,audit,secrets} metrics/{rules,notify} \
	jobs/{greet,broken,web}/{spec,log,ctl} {log,lock,jobs,data/limited,kv/people}/.dc/ctl \
	-maxdepth 3 \( -type f -o -type d \) >data/paths

eventually satisfies '.last_run.state == "succeeded"' backup schedule
eventually prints two dcctl metrics ada:two
eventually prints one dcctl metrics one
eventually prints auto- ls data/scheduled/.dc/snapshots
eventually prints succeeded cat jobs/nightly/runs/*/status
if ((members >= 4)); then eventually prints $'^0\t[^-]*\t2\\+2$' cat data/coded/.dc/pieces/file; fi
