# Sets up all that last-day.sh uses.

## Users

install -d -o 61001 "$top/ada"
ssh-keygen -q -t ed25519 -N '' -f "$top/operator.key"
ssh-keygen -q -t ed25519 -N '' -f "$top/ada/key"
chown 61001 "$top/ada/key"
mkdir auth/users/{operator,ada}
cat "$top/operator.key.pub" >auth/users/operator/keys
cat "$top/ada/key.pub" >auth/users/ada/keys
echo uid 61001 >auth/users/ada/ctl
echo operator >auth/groups/admin
echo 'deny user:ada read /dc/kv/payroll' >auth/policy
echo mode enforce >auth/ctl
log_in
log_in_ada
ada sh -c 'printf hunter2 >auth/secrets/password'

## Files

mkdir data/{archive,live,bin}
install -d -o 61001 data/reports
head -c 3M /dev/urandom | tee "$top/large" >data/archive/large
echo original >data/archive/small
echo snapshot first-day >data/archive/.dc/ctl
echo changed >data/archive/small
echo 0 >data/live/fortnight
echo 1 >data/live/next
printf 'snapshot first-day\nsnapshot-every 1s keep 3\n' >data/live/.dc/ctl
echo trash 1s >data/bin/.dc/ctl

## Tables

mkdir kv/{people,payroll,sessions,prices}
echo versions 2 >kv/people/.dc/ctl
for city in Paris London; do echo "{\"city\":\"$city\"}" >kv/people/ada; done
dcctl kv index people city json:.city >/dev/null
echo 100 >kv/payroll/ada
for row in year decade; do echo kept >kv/payroll/$row; done
setfattr -n user.dc.ttl -v 52w kv/payroll/year
setfattr -n user.dc.ttl -v 520w kv/payroll/decade
echo ttl 30d >kv/sessions/.dc/ctl
echo history 30d >kv/prices/.dc/ctl
echo 0 | tee kv/sessions/0 >kv/prices/tea
awk '$1 == "revision" { print $2 }' kv/prices/.dc/stat >"$top/first-revision"

## Topics

mkdir topics/{orders,events,reminders} topics/orders/groups/idle topics/events/groups/busy
echo retention 520w >topics/orders/.dc/ctl
printf 'first\nsecond\n' >>topics/orders/log
read -r id _ <topics/orders/groups/idle/take
echo "$id" >topics/orders/groups/idle/ack
echo retention 30d >topics/events/.dc/ctl
echo retention 520w >topics/reminders/.dc/ctl
dcctl topic publish --delay 300d reminders due >/dev/null

## Locks

echo history-age 30d >lock/.dc/ctl
echo original >lock/config
touch lock/leader

## Jobs

submit <<<'{name: migrate, command: "echo migrated >>/dc/data/archive/migrations"}'
finish migrate
cat >"$top/api.yaml" <<<'{name: api, type: service, after: [migrate], update: {healthy: 1s}, command: [sleep, infinity]}'
dcctl job run --wait "$top/api.yaml" &>/dev/null
for version in good bad; do
	dcctl job run --wait - &>/dev/null <<<"{name: web, type: service, update: {healthy: 1s},
		command: 'echo $version >/dc/data/archive/web; exec sleep infinity'}"
done
dcctl job stop web >/dev/null
submit ada <<<'{name: report, type: cron, schedule: "@every 24h", secrets: [password],
	command: "cat /dc/data/live/next >>/dc/data/reports/seen; cat /run/secrets/password >/dc/data/reports/secret"}'

## The log, metrics and backups

echo retention 30d >log/.dc/ctl
echo 'fortnight 0' >>log/all
echo 'groups: [{name: g, rules: [{record: one, expr: vector(1)}]}]' >metrics/rules/first
dcctl backup schedule "$top/backups/dc" --new --every 24h --keep 3 >/dev/null
eventually is_backed_up
