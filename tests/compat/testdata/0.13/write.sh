# What the release writes before its clean stop: all that 0.12 stores, and what is new in 0.13. Nothing can listen on
# port 0, so the addresses with that port are only stored.

mkdir "$DC_DIR/second-disk"
dcctl disk add /proc/self/cwd/second-disk # the daemon runs in its directory, wherever that is unpacked

. "$testdata/0.12/write.sh"

ssh-keygen -q -t ed25519 -N '' -C authority -f "$scratch/authority"
cat "$scratch/authority.pub" >auth/authorities
echo 'oidc http://127.0.0.1:0 a-client' >auth/ctl
printf 'oidc a-subject\nuid 61005\n' >auth/users/bob/ctl
ssh-keygen -q -s "$scratch/authority" -I bob -n bob "$scratch/key.pub"
chown 61005 "$scratch/key"
as 61005 dcctl login bob --key "$scratch/key" --for 2d
as 61005 dcctl web login --url http://127.0.0.1:0
mkdir auth/users/dora
echo 'uid 61006' >auth/users/dora/ctl
rmdir auth/users/dora # the lost rights are remembered
dcctl s3 start --port 0 # encrypts the keys
dcctl s3 stop

mkdir data/{pages,reserved}
echo "create filled data=$(echo hello | base64) mtime=5000000000 user.k=dg==" >data/pages/.dc/create
seq 20000 | dd of=data/pages/file bs=1M iflag=fullblock conv=fsync status=none
printf 'an inline extent' | dd of=data/pages/file bs=16 seek=100 conv=notrunc,fsync status=none
echo snapshot inline >data/pages/.dc/ctl
echo 'quota bytes 1M' >data/reserved/.dc/ctl
eventually grep -q 'quota_counting false' data/reserved/.dc/stat
echo short >data/reserved/file
fallocate --keep-size -l 600K data/reserved/file

mkdir kv/{removed,texts}
echo 'trash 7d' >kv/removed/.dc/ctl
echo 'removed with its table' >kv/removed/row
rm -r kv/removed
echo 'history 30d' >kv/texts/.dc/ctl
echo '{"text":"Die Straße ＷＩＤＥ"}' >kv/texts/draft
mv kv/texts/{draft,final}
dcctl kv index texts text text:.text

# The endpoints keep their authorities when they go on without TLS, which would depend on the date.
for protocol in kafka etcd; do dcctl $protocol start --port 0; done
dcctl kafka key ada
dcctl etcd cert ada --out "$scratch/etcd"
for protocol in kafka etcd; do dcctl $protocol start --port 0 --no-tls --anonymous root; done
printf 'a:1\nb:\n' | kafka -P -t events -K: -Z -H shop=7 -X enable.idempotence=true
kafka -G readers -X auto.offset.reset=earliest -e events
etcd put a/b 1
etcd compact "$(etcd put a/b 2 -w json | jq .header.revision | tee data/notes/etcd-revision)"
etcd put a/b 3
etcd lease grant 3000000000 | cut -d' ' -f2 >data/notes/lease
etcd put held 4 --lease "$(cat data/notes/lease)"

# One key fills the queue of a group and gets a backlog. In the trash, read.sh does not print the topic.
mkdir -p topics/busy/groups/g
printf 'key json:.k\ntrash 7d\n' >topics/busy/.dc/ctl
echo 'visibility 12h' >topics/busy/groups/g/ctl
awk 'BEGIN { while (n++ < 21000) print "{\"k\":1}"; print "{\"k\":2}" }' >>topics/busy/log
read -r id _ <topics/busy/groups/g/take
take topics/busy/groups/g 1 | grep -x '{"k":2}'
echo "$id" >data/notes/busy-delivery
echo drop >topics/busy/.dc/ctl

(. "$testdata/0.13/image.sh")
echo "{name: pulled, image: '$(cat data/notes/image)', command: [/program], volumes: {/v: /dc/data/volumes/image}}" \
	>jobs/new
cat >jobs/new <<'END'
#!/bin/sh
#dc name=stateful volumes=/shared=/dc/data/volumes/shared:exclusive volumes=/local=local:cache
echo run | tee -a /shared/runs >>/local/runs
cat /shared/runs /local/runs
END
cat >jobs/new <<'END'
#!/bin/sh
#dc name=holder type=service cpu=0.1 volumes=/v=/dc/data/volumes/held:exclusive
test -e /v/note || echo started >/v/note
exec sleep infinity
END
cat >jobs/new <<'END'
name: shop
type: service
constraints: [rack == none]
command: [sleep]
args: [infinity]
expand: false
user: '1234'
oom: fail
shm: 1M
cpu-limit: 2
memory-limit: 1G
stop-signal: INT
disconnected: keep
restart: {on: failure}
update: {surge: 1}
network: private
ports: {http: 0}
health: {tcp: http, grace: 1m}
connect: [web]
hosts: {db: web}
expose: all
egress: true
ingress: {host: shop.example}
END
cat >"$scratch/compose.yaml" <<END
services: {once: {image: '$(cat data/notes/image)', command: [/program], volumes: ['store:/v'], tmpfs: [/t]}}
volumes: {store: {}}
END
dcctl compose up -f "$scratch/compose.yaml" -p project -d
echo '{name: slow, time: 1s, command: [sleep, infinity]}' >jobs/new
echo '{name: greedy, memory: 32M, oom: fail, command: "head -c 200M /dev/zero | tail -c 200M | wc"}' >jobs/new
slurm sbatch --parsable -W -J 'My fit' -a 1-2 -D "$PWD/data" -o /dev/null --export=NONE --wrap true >"$scratch/array"
slurm sbatch --parsable -H -J held -D "$PWD/data" -o /dev/null --export=NONE --wrap true >"$scratch/held"
cp "$scratch"/{array,held} data/notes
for job in pulled stateful project-once; do grep succeeded jobs/$job/wait; done
cat jobs/{slow,greedy}/wait

echo 'groups: [{name: g, rules: [{alert: Never, expr: vector(1) > 2}, {record: one, expr: vector(1)}]}]' \
	>metrics/rules/recorded
echo 'webhook http://127.0.0.1:0/hook' >metrics/notify
dcctl disk ls --json | jq -e 'all(.disks[]; (.blocks | tonumber) > 0)'
