package topic_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/storage/command"
)

func TestTopicsOfVersionOneGoOnWhereTheyWere(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		ctx := w.t.Context()
		w.OldNode.Store(true)
		w.Elect()
		w.d = client.Descriptor{ID: 50, Group: w.d.Group}
		old := func(format string, args ...any) {
			c := &command.TopicV1Command{}
			w.ok(prototext.Unmarshal(fmt.Appendf([]byte("version:1 "), format, args...), c))
			body, err := proto.Marshal(c)
			w.ok(err)
			_, err = w.Replica[w.d.Group].Propose(ctx, dc.RequestID{}, body)
			w.ok(err)
		}
		old(`publish{topic:50 lines:"gone\n"}`)
		old(`trim{topic:50 byte:5}`)
		want := "acked\nheld\nreturned\n" + noise() + "\n" + strings.Repeat("m\n", 700)
		for line := range strings.Lines(want) {
			old(`publish{topic:50 lines:%q}`, line)
		}
		old(`set_topic{topic:50 retention_ms:3600000}`)
		old(`create_group{topic:50 group:"g"}`)
		old(`take{topic:50 group:"g" count:3}`)
		old(`settle{topic:50 group:"g" ids{offset:1 lease:1} outcome:TOPIC_V1_OUTCOME_ACK}`)
		old(`settle{topic:50 group:"g" ids{offset:3 lease:3} outcome:TOPIC_V1_OUTCOME_NACK}`)
		old(`publish{topic:51 lines:"x\n"}`)
		old(`drop{topic:51}`)
		_, err := w.Stat(ctx, w.d)
		w.refused(err, dc.Unsupported)

		w.OldNode.Store(false)
		st := w.stat()
		text, err := w.read(client.TopicByte{At: 5})
		w.ok(err)
		w.equal([]any{text == want, st.Total().First, st.Settings.Retention, st.ConsumerGroups}, []any{true, uint64(1), time.Hour, uint64(1)})
		again := w.next()
		w.equal([]any{string(again.Message.Value), again.Deliveries, len(w.drain())}, []any{"returned", uint32(2), 701})
		w.settle(client.TopicAck, 0, again, client.TopicDelivery{ID: client.TopicLease{Offset: 2, Lease: 2}})
		_, err = w.Stat(ctx, client.Descriptor{ID: 51, Group: w.d.Group})
		w.refused(err, dc.NotFound)
		w.equal([]any{w.rows("tbogfrx"), w.group().Total.Lag}, []any{0, uint64(0)})
	})
}
