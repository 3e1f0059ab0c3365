package main

import (
	"testing"
	"testing/synctest"
)

func TestNoMemberSendsMoreThanAFewTimesItsShare(t *testing.T) {
	for _, s := range []shape{{50, readers, 3}, {readers, 0, 1}} {
		synctest.Test(t, func(t *testing.T) { // in which no read is slow
			if senders, busiest, err := measure(t.Context(), s); err != nil || busiest > 4 {
				t.Errorf("%+v: %d members send, and one of them %.1f times its share: %v", s, senders, busiest, err)
			}
		})
	}
}
