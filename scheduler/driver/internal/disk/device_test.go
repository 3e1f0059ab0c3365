package disk

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
)

// A faultyImage refuses reads and writes until a time. Its flushes always succeed.
type faultyImage struct {
	Image
	err   error
	until time.Time
}

func (f faultyImage) WriteAt(context.Context, []byte, int64) error {
	if time.Now().Before(f.until) {
		return f.err
	}
	return nil
}

func (faultyImage) Flush(context.Context) error { return nil }

func TestADeviceOutlastsShortOutagesAndOtherwiseFailsForGood(t *testing.T) {
	for _, c := range []struct {
		err   error
		lasts time.Duration
		want  error
	}{
		{dc.Unavailable, Timeout / 2, nil},
		{dc.NoSpace, Timeout / 2, nil},
		{dc.Unavailable, 2 * Timeout, dc.Unavailable},
		{dc.NoSpace, 2 * Timeout, dc.NoSpace},
		{dc.Stale, time.Millisecond, dc.Stale},
		{dc.OverQuota, time.Millisecond, dc.OverQuota},
	} {
		synctest.Test(t, func(t *testing.T) {
			image := faultyImage{err: c.err, until: time.Now().Add(c.lasts)}
			var told error
			open := func(context.Context) (Image, error) { return image, nil }
			d := newDevice(dc.Principal{}, open, func(err error) { told = err })
			got := d.Write(nil, 0)
			time.Sleep(c.lasts)
			for i, err := range []error{got, told, d.Write(nil, 0), d.Flush()} {
				if !errors.Is(err, c.want) {
					t.Errorf("%v for %v: result %d is %v, want %v", c.err, c.lasts, i, err, c.want)
				}
			}
		})
	}
}

func (f faultyImage) ReadAt(ctx context.Context, p []byte, off int64) error {
	return f.WriteAt(ctx, p, off)
}

func TestALostBlockFailsOnlyItsRead(t *testing.T) {
	for cause, want := range map[error]error{dc.Corrupt: nil, dc.Stale: dc.Stale} {
		image := faultyImage{err: cause, until: time.Now().Add(time.Hour)}
		d := newDevice(dc.Principal{}, func(context.Context) (Image, error) { return image, nil }, func(error) {})
		if read, flush := d.Read(nil, 0), d.Flush(); read != cause || flush != want {
			t.Errorf("the read gives %v and the flush %v, want %v and %v", read, flush, cause, want)
		}
	}
}
