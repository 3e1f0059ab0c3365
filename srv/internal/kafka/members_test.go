package kafka

import (
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func FuzzSubscribedTopics(f *testing.F) {
	f.Add((&kmsg.ConsumerMemberMetadata{Topics: []string{"a", "b"}}).AppendTo(nil))
	f.Add([]byte{0, 0, 0x7f, 0xff, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, metadata []byte) {
		got := subscribedTopics(metadata)
		var want kmsg.ConsumerMemberMetadata
		if want.ReadFrom(metadata) == nil && !slices.Equal(got, want.Topics) {
			t.Errorf("got %q, want %q", got, want.Topics)
		}
	})
}
