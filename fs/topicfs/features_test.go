package topicfs_test

import (
	"os"
	"path/filepath"
	"testing"
)

// ask is a shell function that sends its further arguments, a line each, through the clone file that its first names.
const ask = `ask() { { printf '%s\n' "${@:2}" >&3; cat <&3; } 3<> $1; }; `

func TestPartitions(t *testing.T) {
	ms := members(t, 2)
	a, b := ms[0], ms[1]
	a.expect(t, `mkdir t t/groups/g; echo partitions 3 > t/.dc/ctl; seq 6 >> t/log; echo 7 >> t/p/2/log; ls t/p | xargs; xargs < t/p/1/log`, "0 1 2\n2 5")
	b.expect(t, `xargs < t/log; stat -c %s t/log; cut -f 2,5 t/.dc/partitions | xargs`, "1 4 2 5 3 6 7\n14\ng6 2 g7 2 g8 3")
	// An open log goes on at its end, whichever partition has grown or come.
	b.expect(t, `exec 3< t/log; head -c 4 <&3 | xargs; echo partitions 4 > t/.dc/ctl; echo 8 >> t/p/0/log; echo 9 >> t/p/3/log; xargs <&3`, "1 4\n2 5 3 6 7 8 9")
	a.expect(t, ask+`ask t/.dc/fetch partition=2 from=-1 | jq -c 'del(.time)'; ask t/.dc/produce '{"value":"10","partition":1}'`,
		`{"partition":2,"offset":2,"value":"7"}`+"\n"+`{"partition":1,"offset":2}`)
	a.expect(t, `cd t/groups/g; sed 10q take | tee ack | cut -f 2 | sort -n | xargs; cat lag; xargs < offset`, "1 2 3 4 5 6 7 8 9 10\n0\n0 3 1 3 2 3 3 1")
	b.expect(t, `cd t/groups/g; { echo -1; echo 2 earliest; } > offset; xargs < offset; echo -1h > offset; cat lag; echo +2 > offset; cat lag`, "0 2 1 2 2 0 3 0\n10\n3")
	a.refuse(t, `echo 4 0 > t/groups/g/offset`, "no partition 4")
	a.refuse(t, `echo partitions 2 > t/.dc/ctl`, "can only grow")
	a.refuse(t, `echo partitions 257 > t/.dc/ctl`, "MaxTopicPartitions")
}

func TestFramings(t *testing.T) {
	m := members(t, 1)[0]
	m.expect(t, ask+`mkdir l; echo framing length > l/.dc/ctl; { printf '\0\0\0\3a'; printf '\n\377\0\0\0\0'; } >> l/log; od -An -tx1 l/log; ask l/.dc/fetch from=0 | jq -c 'del(.time)'`,
		"00 00 00 03 61 0a ff 00 00 00 00\n"+`{"offset":0,"base64":"YQr/"}`+"\n"+`{"offset":1,"value":""}`)
	m.refuse(t, `printf '\5\0\0\0hello' >> l/log`, "framing is length")
	m.refuse(t, `printf '\0\0\0\3a' | tee -a l/log`, "5 bytes into a message")
	m.refuse(t, `echo framing line > l/.dc/ctl`, "before the first")
	const line = `{"key":"k","headers":{"a":"\"b\""},"priority":2,"timestamp":"2020-01-02T03:04:05.006Z","value":"two\nlines\u0001"}`
	m.expect(t, `mkdir j j/groups/g; echo framing json > j/.dc/ctl; echo '`+line+`' >> j/log; cat j/log; sed 1q j/groups/g/next`, line+"\n"+line)
	m.refuse(t, `echo hello >> j/log`, "shows the form")
}

func TestKeysFromValuesAndCompaction(t *testing.T) {
	m := members(t, 1)[0]
	m.expect(t, `mkdir t; echo key json:.u.id > t/.dc/ctl; printf '{"u":{"id":%s},"n":%s}\n' 1 1 2 2 '"1"' 3 >> t/log
		exec 3< t/log 4< t/log; cat <&4 > /dev/null; echo compact key 1ms > t/.dc/ctl; until grep -q 'messages 2' t/.dc/stat; do sleep 0.05; done
		echo '{"u":{"id":3},"n":4}' >> t/log; jq .n t/log | xargs; jq .n <&4; cat <&3; grep key t/.dc/ctl`,
		"2 3 4\n4\ncat: -: Stale file handle\nkey json:.u.id\ncompact key 1ms")
	m.refuse(t, `echo '{"u":{}}' >> t/log`, "no such string or number")
	m.refuse(t, `echo '{"value":"x"}' | tee t/.dc/produce`, "no such string or number")
	for _, bad := range []string{"key id", "key json:.", "compact", "compact key soon", "framing xml", "dedupe unlimited", "segment-bytes 1", "temporary", "partitions -1"} {
		m.refuse(t, "echo '"+bad+"' > t/.dc/ctl", "Invalid argument")
	}
}

func TestProduceToSeveralTopics(t *testing.T) {
	m := members(t, 1)[0]
	const request = `ask t/.dc/produce '{"value":{"a": 1},"id":"1"}' '{"value":"b","topic":"u","id":"2"}' '{"value":"c","delay":"1h"}' | xargs; `
	m.expect(t, ask+`mkdir t u; `+request+request+`cat t/log u/log`, "{offset:0} {offset:0} {delayed:true}\n{duplicate:true} {duplicate:true} {delayed:true}\n{\"a\":1}\nb")
	m.refuse(t, ask+`ask t/.dc/produce '{"value":"x"}' '{"value":"y","topic":"none"}'`, "message 2")
	m.expect(t, `wc -l < t/log`, "1")
}

func TestAnotherTopicIsNoWayAroundItsMode(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs to be another user")
	}
	m := members(t, 1)[0]
	m.expect(t, `mkdir private`, "")
	const nobody = `setpriv --reuid 65534 --regid 65534 --clear-groups sh -c `
	m.expect(t, nobody+`'mkdir own own/groups/g'`, "")
	m.expect(t, `umask 0; mkdir -m 733 box; mkdir box/groups/g; `+nobody+`'cat box/.dc/produce' > /dev/null`, "")
	m.refuse(t, nobody+`'echo dead-letter own | tee box/groups/g/ctl'`, "Permission denied")
	m.refuse(t, nobody+`'echo dead-letter private | tee own/groups/g/ctl'`, "Permission denied")
	m.refuse(t, `echo '{"value":"x","topic":"private"}' | `+nobody+`'tee own/.dc/produce'`, "Permission denied")
}

func TestPrefetchAndSettlingInBulk(t *testing.T) {
	m := members(t, 1)[0]
	m.expect(t, `mkdir t t/groups/g; seq 3000 >> t/log; cd t/groups/g; printf 'prefetch 1000\nvisibility 1h\n' > ctl
		sed 3q next | xargs; cat lag`, "1 2 3\n2998")
	m.expect(t, `cd t/groups/g; sed 2997q take | cut -f 1 > ack; cat lag`, "1")
	m.expect(t, `cd t/groups/g; echo 2-3 1ms > extend; sed 1q take.json | jq -c '[.offset,.deliveries,.value]'`, `[2,2,"3"]`)
	m.refuse(t, `echo 2-3 > t/groups/g/extend`, "not leased")
	m.refuse(t, `echo 2-3 13h > t/groups/g/nack`, "MaxTopicVisibility")
}

func TestAWriteOfMoreLinesThanOnePublishTakes(t *testing.T) {
	m, input := members(t, 1)[0], filepath.Join(t.TempDir(), "input")
	m.expect(t, `mkdir t; seq 140000 > `+input+`; dd if=`+input+` of=t/log bs=1M status=none; cmp `+input+` t/log`, "")
}

func TestReadersOfALogAreAskedForLargeReadsAndWritersAreNot(t *testing.T) {
	m := members(t, 1)[0]
	m.expect(t, `mkdir t; python3 -c 'import os; print(*(os.fstat(fd).st_blksize for fd in (3, 4)))' 3< t/log 4>> t/log`, "1048576 131072")
}
