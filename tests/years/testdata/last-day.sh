# Uses all that first-day.sh has set up.

## Users

prints 'ermission denied' ada cat data/archive/small
log_in
log_in_ada
prints 'ermission denied' ada cat kv/payroll/ada

## Files

cmp "$top/large" data/archive/large
gives 'changed original' ada cat data/archive/{,.dc/snapshots/first-day/}small
gives 0 cat data/live/.dc/snapshots/first-day/fortnight
echo 'clone .dc/snapshots/first-day copy' >data/archive/.dc/ctl
cmp "$top/large" data/archive/copy/large
echo "$fortnight" >data/live/fortnight
is_in_a_snapshot() { grep -qx "$fortnight" data/live/.dc/snapshots/auto-*/fortnight; }
eventually is_in_a_snapshot

## Tables

prints London cat kv/people/ada
read -r _ earlier <<<"$(getfattr -n user.dc.at --only-values kv/people/ada | xargs)"
prints Paris cat "kv/people/.dc/at/$earlier/ada"
gives ada ls kv/people/.dc/index/city/London
gives 'ada decade' ls kv/payroll
gives '100 kept' cat kv/payroll/{ada,decade}
gives '' ls kv/sessions
gives "$jumps" cat kv/prices/tea

## Topics

gives 'first second' cat topics/orders/log
echo third >>topics/orders/log
for want in second third; do
	read -r id message <topics/orders/groups/idle/take
	gives $want echo "$message"
	echo "$id" >topics/orders/groups/idle/ack
done
gives 0 cat topics/events/groups/busy/lag
gives due cat topics/reminders/log

## Locks

gives original cat lock/config
flock lock/leader sh -c '! flock -n lock/leader true'

## Jobs

eventually prints '^running 1' cat jobs/api/status
dcctl job run --wait "$top/api.yaml" &>/dev/null
gives migrated cat data/archive/migrations
gives bad cat data/archive/web
dcctl job rollback web >/dev/null # which starts the stopped service
eventually gives good cat data/archive/web
dcctl job start web >/dev/null
eventually has_run
rm data/reports/secret
dcctl job start report >/dev/null
eventually gives hunter2 cat data/reports/secret

## The log, metrics and backups

echo 'the last day' >>log/all
eventually prints 'the last day' cat log/all
eventually prints '^one' dcctl metrics one
eventually is_backed_up
dcctl backup verify "$top/backups/dc" >/dev/null
eventually calm
