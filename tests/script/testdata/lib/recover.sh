# Functions for the scripts clusters/recover-*.
C=$DC_DIR-$T; M=$C/dc; M2=$C/n2/dc; export DC_DIR=$C DC_MOUNT=$M
up() { trap 'dcctl --dir $C local down > /dev/null 2>&1' EXIT; dcctl local up --nodes $1 --mount $M > up 2>&1 || cat up; }
nodes_of() { dcctl status --json | jq -r --arg g $1 '.groups[] | select(.name == $g and .change == "" and .leader != "0") | [.replicas[].node] | sort | join(" ")'; }
on() { local g=$1; shift; [ "$(nodes_of $g)" = "$*" ]; }
# level waits until all replicas of the groups have everything so far.
is_level() { [ $(dcctl group check $1 | grep -c ' same$') = $(nodes_of $1 | wc -w) ]; }
level() { for g; do eventually is_level $g; done; }
# move_one moves one replica of a group towards the given nodes, and fails until the group is there. Only a move pins a
# group, so one that is there already is moved away first.
move_one() {
	local g=$1 pinned=$C/pinned-${1/\//} now from to; shift; now=$(nodes_of $g)
	[ "$now" = "$*" -a -e $pinned ] && return
	from=$(comm -23 <(printf '%s\n' $now) <(printf '%s\n' "$@") | head -n 1)
	to=$(comm -13 <(printf '%s\n' $now) <(printf '%s\n' "$@") | head -n 1)
	[ "$now" = "$*" ] && from=$1 to=$(dcctl status --json | jq -r '.nodes[].id' | grep -v "[${now// /}]" | head -n 1)
	[ -n "$now" ] && dcctl group move $g --from n$from --to n$to && touch $pinned
	sleep 0.3; false
}
place() { eventually move_one "$@"; }
has_no_former_replica() {
	local placed=$(dcctl status --json | jq --arg n $1 '[.groups[].replicas[] | select(.node == $n)] | length')
	[ $(ls -d $C/n$1/groups/g* | wc -l) = $placed ]
}
# recover_with_kills kills `dcd recover` ever later after its report, until it finishes.
recover_with_kills() {
	local ms pid status
	for ((ms = 0; ; ms += 3 + ms / 4)); do
		: > out; dcd recover --dir $C/n1 --yes > out 2>&1 & pid=$!
		until grep -q '^Groups' out || ! kill -0 $pid; do sleep 0.005; done
		sleep $(printf %d.%03d $((ms / 1000)) $((ms % 1000))); kill -9 $pid; wait $pid; status=$?
		[ $status = 137 ] || break
	done 2> /dev/null
	[ $status = 0 ] || { cat out; false; }
}
