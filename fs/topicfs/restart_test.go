package topicfs_test

import (
	"testing"
	"time"

	"missingos/fs/internal/restarttest"
	"missingos/fs/synth"
	"missingos/fs/topicfs"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/topic/topictest"
)

// restarting is a shell on a node that restarts, with the topic t and its group g, and another node.
func restarting(t *testing.T) (*restarttest.Shell, *member) {
	w := topictest.New(t)
	other := mount(t, 2, w.Client(2))
	s := restarttest.NewShell(t, "topics", func() synth.Dir { return topicfs.New(w.Client(1)) })
	s.Want(`G=t/groups/g; mkdir t $G`, "")
	return s, other
}

// outlast is a restart during which a lease of 4 s would end. A shorter one could end before it on a busy machine.
func outlast() { time.Sleep(4200 * time.Millisecond) }

func TestAnUnfinishedLineOutlivesARestart(t *testing.T) {
	s, _ := restarting(t)
	s.Want(`mkdir u; echo unterminated hold > u/.dc/ctl; exec 3>>t/log 4>>u/log; printf 'a\nb' >&3; printf x >&4`, "")
	s.Restart()
	s.Want(`echo y >&4; printf z >&4; await 'grep -q b t/log'; echo >&3; printf c >&3`, "")
	s.Restart()
	s.Want(`exec 3>&- 4>&-; cat t/log u/log`, "a\nb\nc\nxy\nz")
}

func TestReadersOfALogGoOnAfterARestart(t *testing.T) {
	s, other := restarting(t)
	s.Want(`echo partitions 3 > t/.dc/ctl; echo a > t/p/2/log
		exec 3<t/log 4<t/tail 5<>t/.dc/fetch 6<>t/.dc/fetch
		cat <&3; echo b > t/p/0/log; bytes 1 <&3; bytes 1 <&4
		echo follow limit=3 format=raw >&5; echo format=raw >&6; bytes 2 <&5 > $TMP/5; bytes 1 <&6`, "a\nbbb")
	s.Restart(func() { other.expect(t, `echo c > t/p/1/log`, "") })
	s.Want(`cat <&3; lines 2 <&4; cat $TMP/5 - <&5 | sort; cat <&6`, "c\n\nc\na\nb\nc\n\na")
}

func TestALogKeepsItsOriginAfterACrash(t *testing.T) {
	s, other := restarting(t)
	s.Want(`echo retention 1s > t/.dc/ctl; echo old > t/log; await '! grep -q old t/log 2>/dev/null'
		echo retention 1h > t/.dc/ctl; echo unterminated hold > t/.dc/ctl
		exec 3<t/log 4>>t/log 5>>t/log 6<$G/next; echo a >&4; printf lost >&5; cat <&3`, "a")
	s.Crash(func() { other.expect(t, `echo b > t/log`, "") })
	s.Want(`echo c >&4; cat <&3`, "b\nc")
	s.WantStale(`echo rest >&5`, "")
	s.WantStale(`read line <&6`, "")
}

func TestAConsumerKeepsItsMessageOverARestart(t *testing.T) {
	s, other := restarting(t)
	s.Want(`seq 3 > t/log; exec 3<$G/next 4<>$G/.dc/consume; read a <&3; echo $a; bytes 999 <&4 | tail -n 1`, "1\n2")
	s.Restart()
	s.Want(`echo ack >&4; echo stop >&4; bytes 1 <&3`, "3")
	s.Restart(func() { other.expect(t, `echo 4 > t/log`, "") })
	s.Want(`bytes 9 <&3; bytes 9 <&4; read a <&3; echo $a; grep -e in-flight -e returned -e acknowledged $G/stat`,
		"4\nin-flight 1\nreturned 0\nacknowledged 3")
}

func TestALeaseDoesNotRunOutWhileNoDaemonRuns(t *testing.T) {
	s, other := restarting(t)
	s.Want(`echo visibility 4s > $G/ctl; echo a > t/log; exec 3<$G/next; read a <&3`, "")
	s.Restart(outlast, func() { other.expect(t, `grep returned t/groups/g/stat`, "returned 0") })
	s.Want(`lines 1 < $G/take.json | grep -o '"deliveries":[0-9]*'`, `"deliveries":2`) // it runs again
}

func TestIDsThatWereHandedOutOutlastARestart(t *testing.T) {
	w := topictest.New(t)
	other, node := mount(t, 2, w.Client(2)), w.Client(1)
	s := restarttest.NewShell(t, "topics", func() synth.Dir { return topicfs.New(node) })
	s.Want(`G=t/groups/g; mkdir t $G; echo visibility 4s > $G/ctl; echo a > t/log; read id a < $G/take`, "")
	s.Restart(func() {
		left, _ := handover.New()
		if err := node.Suspend(t.Context(), left); err != nil {
			t.Error(err)
		}
		node = w.Client(1)
		other.expect(t, `echo b > t/log; read id b < t/groups/g/take`, "") // this one runs out
		outlast()
	})
	s.Want(`lines 1 < $G/take | cut -f 2; echo $id > $G/ack; grep acknowledged $G/stat`, "b\nacknowledged 1")
}

func TestPrefetchedMessagesGoBackUncountedAtARestart(t *testing.T) {
	s, _ := restarting(t)
	s.Want(`seq 5 > t/log; exec 3<$G/take 4>$G/ack; read id a <&3; bytes 1 <&3 > $TMP/second`, "")
	s.Restart()
	s.Want(`echo $id >&4; echo "$(cat $TMP/second; lines 1 <&3)" >&4; grep acknowledged $G/stat
		lines 3 < $G/take.json | grep -c '"deliveries":1'`, "acknowledged 2\n3")
}

func TestABlockedConsumerWaitsThroughARestart(t *testing.T) {
	s, other := restarting(t)
	s.Want(`lines 1 < $G/next > $TMP/got & await 'grep -q waiting $G/members'; exec 3<>$G/offset; bytes 1 <&3`, "0")
	s.Restart(func() { other.expect(t, `echo a > t/log`, "") })
	s.Want(`wait; cat $TMP/got; echo latest >&3; cat $G/offset`, "a\n1")
}

func TestAMessageThatNoResumedReaderClaimsGoesBack(t *testing.T) {
	w := topictest.New(t)
	other, before, after := mount(t, 2, w.Client(2)), w.Client(1), w.Client(1)
	other.expect(t, `mkdir t t/groups/g; echo a > t/log`, "")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx := dc.WithPrincipal(t.Context(), dc.System(1))
	d, err := before.Topic(ctx, "t")
	must(err)
	consumer := before.Consumer(d, "g")
	got, err := consumer.Next(ctx, 1)
	must(err)
	consumer.Suspend(ctx, &client.HeldDelivery{ID: got[0].ID, Lease: time.Hour, Unread: true})
	left, started := handover.New()
	must(before.Suspend(ctx, left))
	release := after.Resume(left)
	started()
	release(ctx)
	other.expect(t, `grep -o -m 1 '"deliveries":[0-9]*' t/groups/g/take.json 2>/dev/null`, `"deliveries":1`)
}
