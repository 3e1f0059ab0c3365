package topicfs_test

import (
	"context"
	"sync/atomic"
	"testing"

	"missingos/fs/topicfs"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/topic/topictest"
)

// pressed has no room for every second and third of three who will not wait.
type pressed struct {
	topicfs.Store
	calls atomic.Int64
}

func (p *pressed) TryPublish(ctx context.Context, d client.Descriptor, messages []client.Outgoing) error {
	if p.calls.Add(1)%3 != 1 {
		return dc.Again
	}
	return p.Store.TryPublish(ctx, d, messages)
}

func TestWritersThatDoNotBlockTryAgainAndLoseNothing(t *testing.T) {
	m := mount(t, 1, &pressed{Store: topictest.New(t).Client(1)})
	m.expect(t, `mkdir t; python3 - <<'EOF'
import os
refused = 0
def again(call, *args):
    global refused
    while True:
        try:
            return call(*args)
        except BlockingIOError:
            refused += 1
text = b"".join(b"%d\n" % n for n in range(100000))
log = os.open("t/log", os.O_WRONLY | os.O_NONBLOCK)
for part in text[:1 << 19], text[1 << 19:]:  # more lines than one publish takes, and cut inside one
    while part:
        part = part[again(os.write, log, part):]
produce = os.open("t/.dc/produce", os.O_RDWR | os.O_NONBLOCK)
os.write(produce, b'{"value":"last"}')
print(again(os.read, produce, 100).decode().strip(), open("t/log", "rb").read() == text + b"last\n", refused)
EOF`, `{"offset":100000} True 5`)
}
