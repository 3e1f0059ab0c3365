package valuefile

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

func TestACloseReportsThatAnotherNodeHasKeptTruncatedBytes(t *testing.T) {
	for _, tt := range []struct {
		flags     uint32 // of the other node's descriptor
		wantValue string
		want      error
	}{
		{unix.O_WRONLY | unix.O_APPEND, "old+", dc.Stale},
		{unix.O_WRONLY, "+ld", dc.Stale},
		{unix.O_WRONLY | unix.O_TRUNC, "+", nil},
	} {
		ctx, store := t.Context(), &memoryStore{Version{Revision: 1, Size: 3, Data: []byte("old")}, true}
		ours := new(Mount).Open(ctx, "f", store, unix.O_WRONLY|unix.O_TRUNC, store.Version)
		theirs := new(Mount).Open(ctx, "f", store, tt.flags, store.Version)
		_, err := theirs.Write(ctx, []byte("+"), 0)
		if err := errors.Join(err, theirs.Close(ctx)); err != nil {
			t.Fatal(err)
		}
		err = ours.Flush(ctx)
		_ = ours.Close(ctx) // close(2) does not get this result
		if !errors.Is(err, tt.want) || string(store.Data) != tt.wantValue {
			t.Errorf("flags %#o: got %q, %v; want %q, %v", tt.flags, store.Data, err, tt.wantValue, tt.want)
		}
	}
}
