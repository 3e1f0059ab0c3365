package retry

import (
	"context"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestSleepEndsWithItsTimeOrItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for _, c := range []struct {
			d, took time.Duration
			want    bool
		}{
			{-time.Second, 0, true},
			{time.Second, time.Second, true},
			{time.Hour, 59 * time.Second, false},
			{time.Hour, 0, false},
			{0, 0, false},
		} {
			began := time.Now()
			if got := Sleep(ctx, c.d); got != c.want || time.Since(began) != c.took {
				t.Errorf("Sleep(%v) = %v after %v, want %v after %v", c.d, got, time.Since(began), c.want, c.took)
			}
		}
	})
}

func TestDelaysGrowToTheirMaximumAndStartAgain(t *testing.T) {
	for _, c := range []struct {
		b    Backoff
		want []time.Duration
	}{
		{Backoff{First: 10, Max: 50}, []time.Duration{10, 20, 40, 50, 50}},
		{Backoff{First: 16, Max: 30, Factor: 1.25}, []time.Duration{16, 20, 25, 30}},
		{Backoff{First: 10, Max: 5}, []time.Duration{5, 5}},
		{Backoff{First: 1 << 62, Max: math.MaxInt64}, []time.Duration{1 << 62, math.MaxInt64, math.MaxInt64}},
	} {
		for range 2 {
			var got []time.Duration
			for range c.want {
				got = append(got, c.b.Next())
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("got %d, want %d", got, c.want)
			}
			c.b.Reset()
		}
	}
}

func TestJitterStaysInItsRangeAndDoesNotAccumulate(t *testing.T) {
	for most, jitter := range map[time.Duration]func(time.Duration) time.Duration{149: Around, 99: Below} {
		b := Backoff{First: 100, Max: 100, Jitter: jitter}
		var all []time.Duration
		for range 10_000 {
			all = append(all, b.Next())
		}
		if slices.Min(all) != 50 || slices.Max(all) != most {
			t.Errorf("delays from %d to %d, want from 50 to %d", slices.Min(all), slices.Max(all), most)
		}
		if got := jitter(0); got != 0 {
			t.Errorf("the jitter of 0 is %v", got)
		}
	}
}
