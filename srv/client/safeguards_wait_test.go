package client

import (
	"testing"
	"testing/synctest"
	"time"

	"missingos/storage/command"
)

func TestARestoreUnderAnotherNameWaitsUntilCachedNamesHaveExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &command.MetaDescriptor{Trash: &command.MetaTrash{Renamed: true}}
		for range 100 {
			began := time.Now()
			if _, err := awaitEnd(t.Context(), d); err != nil || time.Since(began) <= time.Second {
				t.Fatalf("waited for %v (%v), and names are cached for %v", time.Since(began), err, time.Second)
			}
		}
	})
}
