package consensus

import (
	"context"
	"io"

	"missingos/srv/dc"
	"missingos/srv/dc/rate"
)

// defaultSnapshotRate leaves three quarters of a gigabit network, and most of any disk, to everything else.
const defaultSnapshotRate = 32 * dc.MiB

// throttleStep is how much passes at once: small, so that streams that share a limiter take turns.
const throttleStep = 64 * dc.KiB

// slowWriter passes on what a limiter lets through.
type slowWriter struct {
	ctx context.Context
	t   *rate.Limiter
	w   io.Writer
}

func (s slowWriter) Write(b []byte) (int, error) {
	for sent := 0; ; {
		n := min(len(b)-sent, throttleStep)
		if err := s.t.Wait(s.ctx, n); err != nil {
			return sent, err
		}
		k, err := s.w.Write(b[sent : sent+n])
		if sent += k; err != nil || sent == len(b) {
			return sent, err
		}
	}
}

// slowReader reads as fast as a limiter lets it.
type slowReader struct {
	ctx context.Context
	t   *rate.Limiter
	r   io.Reader
}

func (s slowReader) Read(b []byte) (int, error) {
	n, err := s.r.Read(b[:min(len(b), throttleStep)])
	if err != nil {
		return n, err
	}
	return n, s.t.Wait(s.ctx, n)
}
