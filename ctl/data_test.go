package ctl

import (
	"strings"
	"testing"

	"missingos/srv/dcpb"
)

func TestAGroupThatHasNotCountedHidesNoLossOfOthers(t *testing.T) {
	var out strings.Builder
	st := &dcpb.DataCareReply{Lost: 1, LostBlocks: []string{"b1"}, Wanted: 3, Copies: []*dcpb.DataCopies{{Copies: 2, Blocks: 5}}}
	if err := writeDataStatus(&out, st); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"being counted", "5, too few", "1, such as b1"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("got %q, want %q in it", &out, want)
		}
	}
}
