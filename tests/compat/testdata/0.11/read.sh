# Print everything, and change nothing.

show list '%y %m %U:%G %s links=%n inode=%i mtime=%T@ ctime=%C@ %l' data/home data/shared
show ls data
show sums data
show getfattr -d -e hex data/home data/home/small
show getfacl -n data/shared data/shared/journal data/shared/late

show ls kv
show list '%y %m %U:%G %s %T@' kv/private kv/sessions kv/users/{ada,carol,empty,last,row0001,visitor,zoe}
show summary list '%y %m %U:%G %s %T@' kv/users kv/hashed
for table in users sessions hashed private; do
	fields kv/$table/.dc/{ctl,stat}
	show cut -d' ' -f1-3 kv/$table/.dc/ranges
	show summary call kv/$table/.dc/scan format=json
done
show call kv/users/.dc/scan to=row0003
show call kv/users/.dc/scan from=row1999
show cat kv/sessions/{day,kept} kv/private/row kv/hashed/07
revision=$(cat data/notes/kv-revision)
show call kv/users/.dc/scan "at=$revision"
for revision in $(attr user.dc.at kv/users/ada); do show cat "kv/users/.dc/at/$revision/ada"; done
first_events() { { echo from=1 >&3 && sed "$2q" <&3; } 3<>"$1"; }
show first_events kv/users/.dc/watch 6
# The time that is left is computed from the machine's real clock, so it is not printed. later.sh checks the deadlines.
expires() { if attr user.dc.ttl "$1" >/dev/null; then echo yes; else echo no; fi; }
for row in kv/sessions/{day,kept} kv/users/{ada,visitor}; do show expires $row; done

show list '%y %m %U:%G %s %T@' lock/*
show grep -r '' lock/config lock/private lock/services
show attr user.dc.version lock/config
show cat "lock/.dc/at/$(cat data/notes/lock-revision)/config"
show first_events lock/.dc/watch 8
fields lock/.dc/ctl lock/members/.dc/ctl

show stat -c '%n %a %u:%g' topics/* topics/*/groups/*
show stat -c '%n %a %u:%g %s' topics/*/log
for topic in topics/*; do
	fields $topic/.dc/{ctl,stat}
	show cat $topic/.dc/partitions $topic/log
done
show call topics/orders/.dc/fetch 'from=earliest format=json'
for p in 0 1 2; do show call topics/clicks/.dc/fetch "partition=$p from=earliest format=json"; done
for group in topics/*/groups/*; do
	fields $group/{ctl,stat}
	show cat $group/{offset,lag,partitions}
done

show stat -c '%n %a %u:%g' jobs/{greet,broken,waiting}{,/spec,/log}
fields jobs/.dc/ctl nodes/n1/ctl jobs/{greet,broken,waiting}/{status,spec.yaml}
for job in greet broken; do show cat jobs/$job/{spec,wait,events,log}; done
for task in jobs/{greet,broken}/tasks/*; do
	fields $task/status
	show cat $task/{exit,stdout,stderr}
done
