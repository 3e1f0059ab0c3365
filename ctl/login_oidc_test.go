package ctl

import (
	"errors"
	"fmt"
	"io"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc/account"
)

func TestALoginOutlastsFailuresOfTheProvider(t *testing.T) {
	for _, c := range []struct {
		failure, want error
		failures      int
		polls         string
	}{
		{syscall.EBUSY, nil, 2, "[0s 10s 30s]"},
		{syscall.EBUSY, syscall.EBUSY, 100, "[0s 10s 30s 1m10s 2m10s]"},
		{syscall.EACCES, syscall.EACCES, 1, "[0s]"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var polls []time.Duration
			began, flow := time.Now(), account.DeviceFlow{Interval: 5, ExpiresIn: 120}
			_, err := awaitDeviceAnswer(t.Context(), io.Discard, flow, func() (account.DeviceAnswer, error) {
				if polls = append(polls, time.Since(began)); len(polls) <= c.failures {
					return account.DeviceAnswer{}, c.failure
				}
				return account.DeviceAnswer{Session: &account.Session{}}, nil
			})
			if !errors.Is(err, c.want) || fmt.Sprint(polls) != c.polls {
				t.Errorf("%+v: got %v after polls at %v", c, err, polls)
			}
		})
	}
}
