package topicfs_test

import (
	"encoding/base64"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestATopicTakesLargeMessagesOnceItAsks(t *testing.T) {
	m := members(t, 1)[0]
	const line = `line() { head -c $1 /dev/zero | tr '\0' z && echo; }; `
	m.expect(t, `mkdir t t/groups/g; grep -c 'max-message-bytes\|timestamps' t/.dc/ctl || true`, `0`)
	m.refuse(t, line+`line 1048577 >> t/log`, `max-message-bytes`)
	m.refuse(t, line+`line 8000000 | cat >> t/.dc/produce`, `max-message-bytes`)
	m.refuse(t, `echo max-message-bytes 1K > t/.dc/ctl`, `from 1M`)
	// A descriptor that is open already follows the setting.
	m.expect(t, line+`exec 3>> t/log; echo max-message-bytes 2M > t/.dc/ctl; line 2097152 >&3; wc -c < t/log`, `2097153`)
	m.refuse(t, line+`line 2097153 >> t/log`, `limit of 2097152`)
	m.expect(t, `echo max-message-bytes 1G > t/.dc/ctl; grep max-message t/.dc/ctl`, `max-message-bytes 8388608`)
	m.refuse(t, line+`line 8388609 >> t/log`, `MaxTopicMessageBytes`)
	m.expect(t, line+`printf '{"base64":"%s"}\n' $(line 8388608 | tr -d '\n' | base64 -w0) > t/.dc/produce
		echo max-message-bytes 1M > t/.dc/ctl
		sed 2q t/groups/g/next | cmp - t/log; wc -lc < t/log | xargs`, `2 10485762`)
	m.refuse(t, line+`line 1048577 >> t/log`, `MaxValueBytes`)
	m.expect(t, `mkdir l; printf 'framing length\nmax-message-bytes 8M\n' > l/.dc/ctl
		(printf '\0\200\0\0'; head -c 8M /dev/zero) >> l/log; wc -c < l/log`, `8388612`)
}

func TestTheRestOfARefusedWriteIsNoMessage(t *testing.T) {
	m := members(t, 1)[0]
	m.expect(t, `mkdir t`, ``)
	f, err := os.OpenFile(filepath.Join(m.dir, "t/log"), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteString(strings.Repeat("x", 2_500_000) + "\n"); !errors.Is(err, syscall.EFBIG) {
		t.Errorf("got %v, want EFBIG", err)
	}
	if _, err := f.WriteString("next\n"); err != nil {
		t.Error(err)
	}
	// A buffered writer sends the rest again at each flush.
	line := strings.Repeat("y", 1_049_000) + "\n"
	n, _ := f.WriteString(line)
	for range 2 {
		if _, err := f.WriteString(line[n:]); !errors.Is(err, syscall.EFBIG) {
			t.Errorf("the rest after %d bytes: got %v, want EFBIG", n, err)
		}
	}
	m.expect(t, `head -c 100 t/log`, `next`)
}

func TestTheStartOfAFailedLineIsNoPartOfTheNext(t *testing.T) {
	m := members(t, 1)[0]
	m.expect(t, `mkdir t; printf 'max-message-bytes 8M\nquota bytes 1M\n' > t/.dc/ctl`, ``)
	f, err := os.OpenFile(filepath.Join(m.dir, "t/log"), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	noise := make([]byte, 2_500_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // it never fails
	if _, err := f.WriteString(base64.StdEncoding.EncodeToString(noise) + "\n"); !errors.Is(err, syscall.EDQUOT) {
		t.Errorf("got %v, want EDQUOT", err)
	}
	m.expect(t, `echo quota bytes 1G > t/.dc/ctl`, ``)
	if _, err := f.WriteString("next\n"); err != nil {
		t.Error(err)
	}
	m.expect(t, `head -c 100 t/log`, `next`)
}

func TestTheLargestLineOfTakeCanBeWrittenToAck(t *testing.T) {
	m := members(t, 1)[0]
	m.expect(t, `mkdir t t/groups/g; echo max-message-bytes 8M > t/.dc/ctl
		(head -c 8M /dev/zero | tr '\0' z; echo) >> t/log
		sed 1q t/groups/g/take | cat > t/groups/g/ack; cat t/groups/g/lag`, `0`)
}

func TestATopicCanGiveTheTimestamps(t *testing.T) {
	m := members(t, 1)[0]
	const publish = `echo '{"value":"v","timestamp":"2001-01-01T00:00:00Z"}' > t/.dc/produce; `
	m.expect(t, `mkdir t; `+publish+`echo timestamps append > t/.dc/ctl; `+publish+`grep timestamps t/.dc/ctl`,
		`timestamps append`)
	m.expect(t, `exec 3<> t/.dc/fetch; echo from=0 >&3; grep -n '"timestamp"' <&3 | cut -d: -f1`, `1`)
	m.refuse(t, `echo timestamps mine > t/.dc/ctl`, `whose time`)
}
