package topicfs

import (
	"errors"
	"testing"

	"missingos/srv/client"
	"missingos/srv/dc"
)

func FuzzConsumeCommand(f *testing.F) {
	for _, seed := range []string{"ack", "nack 1s", "extend 7d", "unread 1s", "", " ", "nack -1s"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, command string) {
		outcome, d, err := parseOutcome(command)
		timed := outcome == client.TopicNack || outcome == client.TopicExtend
		if err != nil && !errors.Is(err, dc.Invalid) || err == nil && (outcome == 0 || d < 0 || d > 0 && !timed) {
			t.Errorf("%q gives %v, %v, %v", command, outcome, d, err)
		}
	})
}
