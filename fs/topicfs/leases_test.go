package topicfs_test

import (
	"context"
	"testing"
	"time"

	"missingos/fs/topicfs"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/topic/topictest"
)

// inGroup begins a script in a new group with the messages 1 to 5. `await KEY N` waits for a line of its stat, and
// `counts N` takes N messages and prints each with its deliveries.
const inGroup = `mkdir t t/groups/g; seq 5 >> t/log; cd t/groups/g
await() { until grep -qx "$1 $2" stat; do sleep 0.02; done; }
counts() {
	printf 'visibility 1h\nprefetch 1\n' > ctl
	sed $1q take.json | jq -r '"\(.value):\(.deliveries)"' | sort | xargs
}
`

func TestUnreadMessagesAreNoDeliveries(t *testing.T) {
	for name, c := range map[string]struct{ script, want string }{
		"the reader closes": {
			`printf 'prefetch 5\nvisibility 1h\n' > ctl; read -r m < take; await in-flight 1; counts 4`,
			"2:1 3:1 4:1 5:1",
		},
		"it closes within a message": {
			`echo visibility 1h > ctl; head -c 1 next > /dev/null; await in-flight 0; counts 5`,
			"1:1 2:1 3:1 4:1 5:1",
		},
		"it idles": {
			`printf 'prefetch 5\nvisibility 2s\n' > ctl; exec 3< take; read -r m <&3; read -r m <&3; read -rn 1 m <&3
			await returned 2; counts 5`,
			"1:2 2:2 3:1 4:1 5:1",
		},
		"it idles within its only message": {
			`echo visibility 2s > ctl; exec 3< take; read -rn 1 m <&3; await in-flight 0; counts 5; read -r m <&3; echo $m`,
			"1:1 2:1 3:1 4:1 5:1\n-1 1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			members(t, 1)[0].expect(t, inGroup+c.script, c.want)
		})
	}
}

func TestUnreadMessagesGoBackWhileANodeRunsTheOlderRelease(t *testing.T) {
	w := topictest.New(t)
	w.Release011.Store(true)
	mount(t, 1, w.Client(1)).expect(t, inGroup+`printf 'prefetch 5\nvisibility 2s\n' > ctl
		exec 3< take; read -r m <&3; await returned 1; counts 5`, "1:2 2:1 3:1 4:1 5:1")
}

// silenced is the store of a node that dies before it can give anything back.
type silenced struct{ topicfs.Store }

func (s silenced) Settle(
	ctx context.Context, d client.Descriptor, g string, o client.TopicOutcome, hold time.Duration, ids ...client.TopicLease,
) error {
	if o == client.TopicUnread {
		return dc.Unavailable
	}
	return s.Store.Settle(ctx, d, g, o, hold, ids...)
}

func TestTheLeaderKnowsWhatANodeHasNotRead(t *testing.T) {
	for reading, want := range map[string]string{
		`read -rn 1 m`:                             "1:1 2:1 3:1 4:1 5:1",
		`read -r m; read -r m; read -rn 1 m`:       "1:2 2:2 3:1 4:1 5:1",
		`read -rn 1 m; sleep 0.3; read -r m; true`: "1:2 2:1 3:1 4:1 5:1",
	} {
		t.Run(reading, func(t *testing.T) {
			t.Parallel()
			mount(t, 1, silenced{topictest.New(t).Client(1)}).expect(t, inGroup+`printf 'prefetch 5\nvisibility 2s\n' > ctl
				exec 3< take; { `+reading+`; } <&3; counts 5`, want)
		})
	}
}

func TestAMessageDoesNotDieInTheBufferOfAReaderThatCrashes(t *testing.T) {
	members(t, 1)[0].expect(t, inGroup+`printf 'prefetch 5\nvisibility 500ms\nmax-deliveries 2\n' > ctl
		dd if=take bs=4k count=1 status=none | wc -l; await returned 5
		dd if=take bs=4k count=1 status=none | cut -f 2; await dead 1; counts 4`, "5\n1\n2:2 3:2 4:2 5:2")
}

func TestASlowReaderOfNextGetsOn(t *testing.T) {
	members(t, 1)[0].expect(t, inGroup+`echo visibility 300ms > ctl; exec 3< next
		for i in 1 2 3; do read -r m <&3; echo $m; await returned 1; done; cat lag`, "1\n2\n3\n3")
}

func TestASlowReaderWhoseMessagesGoToOthersIsTold(t *testing.T) {
	members(t, 1)[0].expect(t, inGroup+`echo visibility 500ms > ctl; exec 3< next
		while read -r m <&3 2> /dev/null; do
			echo $m; await returned 1; sed 1q take > ack
		done
		grep -c 'acknowledged too late' ../../../../.dc/errors; read -r m <&3; echo $m`, "1\n2\n3\n4\n4")
}

func TestASlowReaderOfTakeIsNotGivenExpiredLeases(t *testing.T) {
	members(t, 1)[0].expect(t, inGroup+`printf 'prefetch 5\nvisibility 1s\n' > ctl; exec 3< take
		read -r m <&3; echo "$m" > ack; await in-flight 0
		read -r m <&3; echo "$m" > ack; cat lag`, "3")
}

func TestAReadThatDoesNotBlockLosesNothing(t *testing.T) {
	members(t, 1)[0].expect(t, `mkdir t t/groups/g; python3 - <<'EOF'
import os
fd = os.open("t/groups/g/next", os.O_RDONLY | os.O_NONBLOCK)
def poll():
    try:
        return os.read(fd, 100)
    except BlockingIOError:
        return None
print(poll())
with open("t/log", "a") as log: print("one", file=log)
while not (got := poll()): pass
print(got)
EOF`, "None\nb'one\\n'")
}

func TestAMessageThatIsKeptStaysUnread(t *testing.T) {
	m := mount(t, 1, silenced{topictest.New(t).Client(1)})
	m.expect(t, inGroup+`echo visibility 2s > ctl; exec 3<> .dc/consume
		read -r header <&3; read -r m <&3; echo keep >&3; await in-flight 0; counts 1`, "1:1")
	m.refuse(t, `echo keep > t/groups/g/.dc/consume`, "holds no message")
}

func TestConsumeSettlesByCommands(t *testing.T) {
	m := members(t, 1)[0]
	m.expect(t, inGroup+`echo visibility 1h > ctl; exec 3<> .dc/consume
		get() { read -r header <&3; read -r m <&3; echo $m:$(jq .deliveries <<< "$header"); }
		get; echo "$header"; get; echo nack >&3; get; echo extend 1m >&3; echo unread >&3; get; echo ack >&3; get
		echo stop >&3; cat <&3; grep -E 'lag|in-flight' stat`, `1:1
{"partition":0,"offset":0,"deliveries":1,"visibility_ms":3600000,"framing":"line","bytes":2}
1:1
1:2
1:2
2:1
lag 4
in-flight 0`)
	m.refuse(t, `echo ack > t/groups/g/.dc/consume`, "holds no message")
	m.refuse(t, `echo ack 1s > t/groups/g/.dc/consume`, "is not one of")
}
