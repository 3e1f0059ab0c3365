package node

import (
	"context"
	"time"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/replica"
	"missingos/storage"
)

var _ replica.Cuttable = (*member)(nil)

// Pause implements replica.Cuttable.
func (m *member) Pause(ctx context.Context, limit time.Duration) (replica.Pause, error) {
	p, err := m.group.Pause(ctx, limit)
	if err != nil {
		return nil, err
	}
	return memberPause{p, m}, nil
}

// Hold implements replica.Cuttable.
func (m *member) Hold(ctx context.Context, marker dc.Index) (*storage.Held, error) {
	if err := m.right(); err != nil {
		return nil, err
	}
	if err := m.shard.WaitApplied(ctx, marker); err != nil {
		return nil, err
	}
	return m.shard.Hold(marker, 0)
}

// Trusted implements replica.Cuttable.
func (m *member) Trusted() error { return m.right() }

type memberPause struct {
	*consensus.Pause
	m *member
}

// Mark implements replica.Pause.
func (p memberPause) Mark(ctx context.Context) (*storage.Held, error) {
	marker, err := p.Pause.Mark(ctx)
	if err != nil {
		return nil, err
	}
	held, err := p.m.Hold(ctx, marker)
	if err == nil {
		_ = p.m.group.AnnounceCommit(ctx) // without it, fewer followers may hold the state
	}
	return held, err
}
