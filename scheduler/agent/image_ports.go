package agent

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc/retry"
)

// portsEvery is the longest pause between two searches for an exposed port that its task has not opened yet.
const portsEvery = 15 * time.Second

// A listener is a Process that knows on which of its image's ports it listens, as [driver.Process] does.
type listener interface {
	ListeningPorts(host string) []uint32
}

// findImagePorts reports the exposed ports that the task has opened, and tells whether any is left.
func (t *task) findImagePorts() (more bool) {
	p, ok := t.process.(listener)
	exposed := t.process.Task().ImagePorts
	if !ok || len(exposed) == 0 {
		return false
	}
	found := p.ListeningPorts(t.agent.node.Load().Host)
	t.telling.Lock()
	defer t.telling.Unlock()
	if !slices.Equal(found, t.imagePorts) {
		if t.imagePorts = found; t.told != nil {
			t.tellRunningLocked()
		}
	}
	return len(found) < len(exposed)
}

func (t *task) awaitImagePorts(ctx context.Context) {
	for backoff := (retry.Backoff{First: firstCheck, Max: portsEvery}); backoff.Wait(ctx) && t.findImagePorts(); {
	}
}
